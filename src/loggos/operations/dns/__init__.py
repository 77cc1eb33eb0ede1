"""The monitor's duty that points the cluster's names at the machines that serve (docs/decisions/proxy.md)."""
