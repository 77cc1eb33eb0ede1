"""One member of the cluster: its copy of the replicated log, its peer connections, snapshots and configuration.

This package knows no service by name.
"""
