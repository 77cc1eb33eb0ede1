"""Partition replication: the leader pushes batches to its followers, and maintains the ISR and the high watermark."""
