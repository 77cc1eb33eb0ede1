"""Copies applications' logs from the nodes into topics, and reads them back for searches (docs/decisions/fleet.md)."""
