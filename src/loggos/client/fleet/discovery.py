"""Finds a node's agent from the node's ZooKeeper address."""

from __future__ import annotations

import errno
import ipaddress
import socket
from typing import TYPE_CHECKING, Final

from loggos.base.addresses import join_address, split_address
from loggos.base.errors import ConfigError, LoggosError
from loggos.client.admin_api import AdminClient
from loggos.client.listener_discovery import read_listeners
from loggos.security.tls_errors import NEEDS_PROFILE, TLS_ALERT

if TYPE_CHECKING:
    from loggos.security.profile import Profile

TIMEOUT_S: Final = 5.0  # longer than the delay with which a node rejects a wrong secret
_ZOOKEEPER_PORT: Final = 2181
_RESPONSE_BYTES_MAX: Final = 64 << 10  # the response to `conf` has a few hundred bytes


def split_cluster(cluster: str) -> list[tuple[str, int]]:
    """Return the hosts and ports of "HOST[:PORT][,…][/CHROOT]". Raises ConfigError if it is not of that form."""
    parts = [part.strip() for part in cluster.partition("/")[0].split(",") if part.strip()]
    try:
        has_port = [":" in part and not part.endswith("]") for part in parts]
        found = [split_address(part if has else f"{part}:{_ZOOKEEPER_PORT}") for part, has in zip(parts, has_port, strict=True)]
        if found and all(host.encode("idna") and 0 < port < 1 << 16 for host, port in found):
            return found
    except ValueError:
        pass
    raise ConfigError(f"the address {cluster!r} is not host:port: write for example 127.0.0.1:{_ZOOKEEPER_PORT}")


def find_agent(host: str, port: int, profile: Profile | None) -> str:
    """Return the address of the agent of the node with this ZooKeeper address. Raises OSError with the reason."""
    text = _read_configuration(host, port) if profile is None else read_listeners(host, port, profile, TIMEOUT_S, TIMEOUT_S)
    if not text and profile is not None and (agent_port := _ask_console(host, port, profile)):
        return join_address(host, agent_port)
    settings = dict(line.partition("=")[::2] for line in text.splitlines())
    if not settings.get("fleet", "").rpartition(":")[2].isdecimal():
        if "clientPort" in settings:
            raise OSError(errno.ENOTSUP, "the node does not serve the fleet: add a [fleet] section to its configuration")
        if not text or "not currently serving" in text:
            raise OSError(errno.EAGAIN, "the node has no leader: start a majority of the nodes")
        raise OSError(errno.EPROTO, "the port does not speak the ZooKeeper protocol: `loggos status` lists the addresses")
    agent_host, agent_port = split_address(settings["fleet"])
    return join_address(host if profile is not None else _loopback_of(agent_host), agent_port)


def read_settings(host: str, port: int, profile: Profile | None) -> dict[str, str]:
    """Return the settings, such as "kafka", of the node with this ZooKeeper address. Raises OSError with the reason."""
    text = _read_configuration(host, port) if profile is None else read_listeners(host, port, profile, TIMEOUT_S, TIMEOUT_S)
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


def _ask_console(host: str, port: int, profile: Profile) -> int:
    """Return the agent's port of a secured node that has no quorum, and so grants no ZooKeeper session, or 0."""
    own = [console for node, console in zip(profile.cluster, profile.consoles, strict=False) if node == join_address(host, port)]
    try:
        return int(AdminClient(own, profile).call("security/listeners").get("fleet", 0)) if own else 0
    except LoggosError:
        return 0


def _read_configuration(host: str, port: int) -> str:
    with socket.create_connection((host, port), TIMEOUT_S) as connection, connection.makefile("rb") as replies:
        connection.sendall(b"conf")
        response = replies.read(_RESPONSE_BYTES_MAX)
    if response.startswith(TLS_ALERT):
        raise PermissionError(errno.EACCES, NEEDS_PROFILE)
    return response.decode(errors="replace")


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
