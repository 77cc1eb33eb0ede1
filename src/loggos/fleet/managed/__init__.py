"""Managed services: programs that a table of the fleet file expands into, and that Loggos operates itself."""
