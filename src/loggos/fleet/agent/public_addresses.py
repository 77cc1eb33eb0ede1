"""Finds the IP addresses at which visitors from the internet reach this machine, without sending any packet."""

from __future__ import annotations

import ipaddress
import socket
from contextlib import suppress
from typing import Final

from loggos.node.config import is_loopback, parse_ip

# Addresses for documentation (RFC 5737 and RFC 3849), which only a default route covers.
_BEYOND_DEFAULT_ROUTE: Final = {socket.AF_INET: "192.0.2.1", socket.AF_INET6: "2001:db8::1"}
_DISCARD_PORT: Final = 9  # any port would do, since nothing is sent
# The socket option of RFC 5014 and its value, as Linux numbers them. Without the option, the source may be a temporary address,
# which changes every day.
_IPV6_ADDR_PREFERENCES: Final = 72
_IPV6_PREFER_SRC_PUBLIC: Final = 2


def detect_public_addresses(advertised: str) -> tuple[str, ...]:
    """Return at most one public address of each IP version: the node's `advertised` one, or else that of the default route."""
    if is_loopback(advertised):
        return ()
    by_version: dict[int, str] = {}
    for candidate in (advertised, *map(_source_address, _BEYOND_DEFAULT_ROUTE)):
        address = parse_ip(candidate)
        if address is not None and address.is_global:
            by_version.setdefault(address.version, str(address))
    return tuple(by_version[version] for version in sorted(by_version))


def canonical(address: str) -> str:
    """Return an IP address in the one spelling in which addresses are compared. Raises ValueError."""
    return str(ipaddress.ip_address(address))


def _source_address(family: socket.AddressFamily) -> str:
    """Return the address from which this machine would send to the internet, or "". Connecting by UDP only chooses a route."""
    with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
        with suppress(OSError):  # The option fails for IPv4, and on systems other than Linux.
            probe.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
        probe.connect((_BEYOND_DEFAULT_ROUTE[family], _DISCARD_PORT))
        return str(probe.getsockname()[0])
    return ""
