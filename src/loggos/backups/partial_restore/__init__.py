"""Restores one topic, path or table from a backup into a running cluster (docs/decisions/backups.md).

Each is written under a staging name, and published by one atomic step that fails if the target exists.

A restored topic does not keep its offsets, because installing its segments directly would need a second write path, and would
bring along producer ids that are still in use.
"""
