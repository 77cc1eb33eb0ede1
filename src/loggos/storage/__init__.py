"""Durable storage on the `Disk` interface: the journal, snapshots, and the identity of the data directory.

This package does not interpret entries. Its entry points are `journal.open_journal`, `snapshots.SnapshotStore` and
`identity.load`. The on-disk formats are described in `records.py` (journal) and `snapshots.py`.
"""
