"""Job input: computes the splits of input URLs, and reads the records of a split."""
