"""Takes a backup: the lease on the log, the part that each node does, and the client that copies the data."""
