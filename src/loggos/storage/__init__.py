"""Durable storage for consensus: the journal (write-ahead log), snapshots, and the identity of the data directory.

This package does not interpret log entries, and does all I/O through the `Disk` interface. Its entry points are
`journal.open_journal`, `snapshots.SnapshotStore` and `identity.load`. The on-disk formats are described in `journal_format.py`
and `snapshots.py`.
"""
