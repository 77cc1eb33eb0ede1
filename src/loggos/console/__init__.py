"""A node's HTTP console: an overview page, /status (JSON), /metrics, health probes and ZooKeeper's admin commands."""
