"""Finds the load that one replica of a service can take within its objective, by trying it or from the history."""
