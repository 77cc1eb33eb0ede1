"""The proxy's certificates from an ACME CA: which hosts need one, their orders, and their renewal (docs/decisions/proxy.md)."""
