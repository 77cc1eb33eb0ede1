"""Partition storage: the segments, indexes, journal and checkpoint on this node's disk."""
