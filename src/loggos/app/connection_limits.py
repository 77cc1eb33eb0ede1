"""How many connections the doors of a node hold at once: shares of the descriptors that its process may have open.

The doors together never take what the node itself needs: its journal, its snapshots, the connections with its peers. Each door
has a share of its own, so that none can starve another. Pure.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass

from loggos.base.errors import ConfigError
from loggos.base.limits import (
    CONNECTIONS_MAX,
    CONNECTIONS_MIN,
    CONNECTIONS_PER_ADDRESS_MAX,
    CONSOLE_CONNECTIONS_MAX,
    DESCRIPTORS_PER_PEER,
    DESCRIPTORS_RESERVED,
    MINOR_LISTENER_SHARE,
    PEER_HANDSHAKES_MAX,
)


@dataclass(frozen=True, slots=True)
class ConnectionLimits:
    """`clients`: of the ZooKeeper port, `clients_per_address` of them from one address. `newcomers`: of the peer port, that have
    not said who they are."""

    clients: int = CONNECTIONS_MAX
    clients_per_address: int = CONNECTIONS_PER_ADDRESS_MAX
    console: int = CONSOLE_CONNECTIONS_MAX
    peer_handshakes: int = PEER_HANDSHAKES_MAX


def connection_limits(descriptors: int, peers: int) -> ConnectionLimits:
    """The shares of a process that may have so many descriptors. ConfigError: too few for a node."""
    least = math.ceil((_reserved_descriptors(peers) + CONNECTIONS_MIN) / (1 - 2 / MINOR_LISTENER_SHARE))
    if descriptors < least:
        raise ConfigError(
            f"this process may have {descriptors} files and connections open; a node with {peers} peers needs {least}, and "
            f"{descriptors_for_all(peers)} for all the clients that it can take: raise the hard limit "
            "(ulimit -Hn, LimitNOFILE of a systemd unit, --ulimit nofile of a container)"
        )
    small = descriptors // MINOR_LISTENER_SHARE
    console, peer_handshakes = min(CONSOLE_CONNECTIONS_MAX, small), min(PEER_HANDSHAKES_MAX, small)
    clients = min(CONNECTIONS_MAX, descriptors - _reserved_descriptors(peers) - console - peer_handshakes)
    return ConnectionLimits(clients, min(CONNECTIONS_PER_ADDRESS_MAX, clients // 2), console, peer_handshakes)


def descriptors_for_all(peers: int) -> int:
    """How many descriptors leave every door all the room that it can use."""
    return _reserved_descriptors(peers) + CONSOLE_CONNECTIONS_MAX + PEER_HANDSHAKES_MAX + CONNECTIONS_MAX


def data_process_limits(descriptors: int | None, wanted: Mapping[str, int], files: int = 0) -> dict[str, int]:
    """Of a data process that may have so many (None: as many as it likes), for the doors of its services: each gets what it can
    use, or as large a part of that as all others. `files`: so many may be open, too."""
    total = sum(wanted.values())
    if descriptors is None or descriptors - DESCRIPTORS_RESERVED - files >= total:
        return dict(wanted)
    descriptors -= DESCRIPTORS_RESERVED + files
    return {name: max(count * descriptors // total, 1) for name, count in wanted.items()}


def _reserved_descriptors(peers: int) -> int:
    return DESCRIPTORS_RESERVED + DESCRIPTORS_PER_PEER * peers
