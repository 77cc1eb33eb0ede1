"""From URLs to splits, and from a split to records."""
