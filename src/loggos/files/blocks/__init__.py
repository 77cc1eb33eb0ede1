"""Block metadata on the replicated log: each block's length, its replicas, and where they should be. This package does no I/O."""
