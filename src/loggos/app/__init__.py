"""Assembles a node from the replicated log, the services, and a real or simulated host. No other package knows all of them."""
