"""The namespace on the replicated log: directories, files, permissions, leases and snapshots. This package does no I/O."""
