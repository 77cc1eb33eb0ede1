"""Finds a node's agent from the node's ZooKeeper address."""

from __future__ import annotations

import errno
import ipaddress
import socket
from typing import TYPE_CHECKING

from loggos.base.addresses import join_address, split_address
from loggos.base.errors import LoggosError
from loggos.client.admin_api import AdminClient
from loggos.client.resolver.listeners import parse_settings, read_listeners

if TYPE_CHECKING:
    from loggos.security.profile import Profile


def find_agent(host: str, port: int, profile: Profile | None) -> str:
    """Return the address of the agent of the node with this ZooKeeper address. Raises OSError with the reason."""
    text = read_listeners(host, port, profile)
    if not text and profile is not None:
        agent_port = _ask_admin_api(host, port, profile)
        if agent_port:
            return join_address(host, agent_port)
    settings = parse_settings(text)
    if not settings.get("fleet", "").rpartition(":")[2].isdecimal():
        if "clientPort" in settings:
            raise OSError(errno.ENOTSUP, "the node does not serve the fleet: add a [fleet] section to its configuration")
        if not text or "not currently serving" in text:
            raise OSError(errno.EAGAIN, "the node has no leader: start a majority of the nodes")
        raise OSError(errno.EPROTO, "the port does not speak the ZooKeeper protocol: `loggos status` lists the addresses")
    agent_host, agent_port = split_address(settings["fleet"])
    return join_address(host if profile is not None else _loopback_of(agent_host), agent_port)


def _ask_admin_api(host: str, port: int, profile: Profile) -> int:
    """Return the agent's port of a secured node that has no quorum, and so grants no ZooKeeper session, or 0."""
    from loggos.protocols.api.security import SECURITY_LISTENERS  # Only this rare case needs it.

    own = [admin for node, admin in zip(profile.cluster, profile.consoles, strict=False) if node == join_address(host, port)]
    try:
        return AdminClient(own, profile).send(SECURITY_LISTENERS()).get("fleet", 0) if own else 0
    except LoggosError:
        return 0


def _loopback_of(host: str) -> str:
    """Return the address at which the agent of a node without users listens. Raises OSError if it is on another machine (F11)."""
    family, _, _, _, address = socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0]
    if ipaddress.ip_address(address[0]).is_loopback:
        return host
    with socket.socket(family) as probe:
        try:
            probe.bind(address)  # succeeds only for an address of this machine
        except OSError:
            why = "without users, the fleet serves only a node's own machine: run this there, or see `loggos secure --help`"
            raise OSError(errno.EACCES, why) from None
    return "127.0.0.1"
