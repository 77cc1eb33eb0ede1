"""The monitor process: a child of a node that sends alerts, takes scheduled backups and runs the slow checks.

The reasons are in docs/decisions/monitoring.md.
"""
