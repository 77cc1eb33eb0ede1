"""Builds the data directory of a cluster's first node from a backup, or from the directory of a surviving node."""
