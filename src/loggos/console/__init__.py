"""A node's HTTP console: an overview page, /status (JSON), /metrics (OpenMetrics), health probes and
ZooKeeper's admin commands.
"""
