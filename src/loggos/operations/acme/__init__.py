"""The monitor's duty that orders and renews the proxy's certificates at an ACME CA (docs/decisions/proxy.md)."""
