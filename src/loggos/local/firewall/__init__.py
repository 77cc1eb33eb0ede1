"""The nftables rules by which an installed node's private ports admit only members (docs/decisions/machines.md)."""
