"""Searches the stamped output of tasks across nodes, and tells each node's runner what to keep (docs/decisions/fleet.md)."""
