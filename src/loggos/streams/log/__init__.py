"""Partition storage on this node's disk: segments, indexes, a shared write-ahead journal and a recovery checkpoint."""
