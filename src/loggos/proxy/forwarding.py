"""Reads what a trusted load balancer says about its client, without I/O.

A balancer appends its client's address to a list whose start that client may have made up. So the client is the last address
that is not trusted. Forwarded (RFC 7239) counts only without X-Forwarded-For and -Proto, since a balancer that writes those may
pass on a client's Forwarded.
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final, NamedTuple

Networks = tuple[IPv4Network | IPv6Network, ...]

EVERYONE: Final[Networks] = (IPv4Network("0.0.0.0/0"), IPv6Network("::/0"))
HOPS_MAX: Final = 16  # that are examined
_NODE_BYTES_MAX: Final = 64  # of an address with brackets and a port
_NODE: Final = re.compile(rb"\[([0-9A-Fa-f:.]+)\](?::\w+)?|([0-9.]+)(?::\w+)?|([0-9A-Fa-f:.]+)")
_PASSED: Final = (b"X-Forwarded-Port", b"X-Forwarded-Prefix")


class Origin(NamedTuple):
    """The client's address, and the fields that describe its request to a replica."""

    address: bytes
    lines: bytes


def is_trusted(peer: bytes, networks: Networks) -> bool:
    """Return whether an IP address is in one of the networks."""
    return _read_node(peer.partition(b"%")[0], networks)[1]


def read_origin(held: dict[bytes, bytes], peer: bytes, scheme: bytes, host: bytes, networks: Networks) -> Origin:
    """Return the origin of a request with the fields `held`, which the trusted `peer` sent for `host` over `scheme`."""
    lines = b"".join(b"%b: %b\r\n" % (name, held[name.lower()]) for name in _PASSED if name.lower() in held)
    if _uses_forwarded(held):
        node = b'"[%b]"' % peer if b":" in peer else peer
        lines += b"Forwarded: %b, for=%b;proto=%b\r\n" % (held[b"forwarded"], node, scheme)
        hops = [_parameters(element) for element in held[b"forwarded"].split(b",")[-HOPS_MAX:]]
        number, address = _find_client([hop.get(b"for", b"") for hop in hops], networks)
        chain = address
        scheme = hops[number].get(b"proto", scheme).lower()  # RFC 3986, section 3.1
        host = hops[number].get(b"host", host)
    else:
        chain = held.get(b"x-forwarded-for") or held.get(b"x-real-ip", b"")
        _, address = _find_client(chain.split(b",")[-HOPS_MAX:], networks)
        scheme = held.get(b"x-forwarded-proto", scheme)
        host = held.get(b"x-forwarded-host", host)
    address = address or peer
    chain = chain + b", " + peer if chain else peer
    lines += b"X-Forwarded-For: %b\r\nX-Forwarded-Host: %b\r\nX-Forwarded-Proto: %b\r\n" % (chain, host, scheme)
    return Origin(address, lines + b"X-Real-IP: %b\r\n" % address)


def names_plain_http(held: dict[bytes, bytes]) -> bool:
    """Return whether a balancer says that the first client did not use TLS."""
    if _uses_forwarded(held):
        return _parameters(held[b"forwarded"].partition(b",")[0]).get(b"proto", b"").lower() == b"http"
    return held.get(b"x-forwarded-proto", b"").partition(b",")[0].strip().lower() == b"http"


def _uses_forwarded(held: dict[bytes, bytes]) -> bool:
    return b"forwarded" in held and b"x-forwarded-for" not in held and b"x-forwarded-proto" not in held


def _parameters(element: bytes) -> dict[bytes, bytes]:
    pairs = (pair.strip().partition(b"=") for pair in element.split(b";"))
    return {name.lower(): value.strip(b'"') for name, _, value in pairs}


def _find_client(nodes: list[bytes], networks: Networks) -> tuple[int, bytes]:
    """Return the position and the address of the last node that is not trusted, or else of the first."""
    for number in reversed(range(len(nodes))):
        address, is_balancer = _read_node(nodes[number].strip()[:_NODE_BYTES_MAX], networks)
        if not is_balancer:
            break
    return number, address


@lru_cache(1024)
def _read_node(node: bytes, networks: Networks) -> tuple[bytes, bool]:
    """Return the IP address in "address[:port]", or b"" if there is none, and whether it is trusted."""
    found = _NODE.fullmatch(node)
    text = b"".join(found.groups(b"")) if found else b""
    try:
        address = ip_address(text.decode())
    except ValueError:
        return b"", False
    address = getattr(address, "ipv4_mapped", None) or address
    return text, any(address in network for network in networks)
