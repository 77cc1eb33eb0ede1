"""A kazoo handler that learns the cluster's other nodes, so that a session outlives the nodes whose addresses it was given.

- The list is read in the session, after each connection and then periodically. A watch would fire before a node that has just
  joined has an address. Apache ZooKeeper has no such list, so its clients keep their addresses.
- A client that reaches its node at another port than the node's own goes through a tunnel or a proxy, and does not bypass it.
- An advertised address, above all a loopback one, may lead to another cluster from here. That one would expire the session, and
  then grant the same locks. So a learned address must report the cluster's id before each connection.
- The given addresses are tried first, and learned ones that are unreachable delay each round of attempts by one short timeout.
"""

from __future__ import annotations

import random
import socket
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec
from kazoo.client import KazooClient
from kazoo.protocol.serialization import GetData
from kazoo.protocol.states import KazooState

from loggos.base.addresses import join_address, split_address
from loggos.protocols.node_list import CLUSTER_ID_WORD, NODES, NodeList
from loggos.security.kazoo_tls import RoutedHandler, TlsHandler, kazoo_client

if TYPE_CHECKING:
    from loggos.security.profile import Profile

REFRESH_S: Final = 30.0
_INCOMPLETE_REFRESH_S: Final = 1.0  # while the node lacks a member's address, as just after its start
_LEARNED_MAX: Final = 4  # kazoo divides the time for a handshake by the number of addresses
_CHECK_S: Final = 1.0

Address = tuple[str, int]


class DiscoveringHandler(RoutedHandler):
    """kazoo's threading handler, which keeps its client's addresses current once `discover` has been called."""

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.learned_address = ""  # the learned "host:port" that last proved to belong to the cluster
        self._client: Any = None
        self._given: list[Address] = []
        self._learned: list[Address] = []
        self._skipped: set[Address] = set()  # in this round of attempts
        self._dialled: Address = ("", 0)
        self._cluster_id = b""
        self._refresh_s = REFRESH_S
        self._refresh_at_s: float | None = None
        self._pending: Any = None

    def discover(self, client: KazooClient, refresh_s: float = REFRESH_S) -> None:
        """Let `client`, which uses this handler and is not started yet, fail over to the other nodes of its cluster."""
        self._client = client
        self._refresh_s = refresh_s
        client.add_listener(self._on_state)

    def _on_state(self, state: str) -> None:
        if state == KazooState.CONNECTED:
            self._request_list()

    def _request_list(self) -> None:
        self._refresh_at_s = None
        self._pending = self.async_result()
        self._client._call(GetData(NODES.decode(), None), self._pending)  # `get` would put the chroot before the path

    def _learn(self, reply: Any) -> None:
        if not reply.successful():  # The server has no list, or the connection was lost. The next connection asks again.
            return
        try:
            nodes = msgspec.json.decode(reply.value[0] or b"", type=NodeList)
            addresses = {split_address(address) for address in nodes.others if address}
        except (ValueError, msgspec.MsgspecError):  # an ordinary znode of that name
            return
        if nodes.port != self._dialled[1]:
            return
        is_complete = all(nodes.others)
        addresses |= {each for each in self._learned if each == self._dialled or not is_complete}
        self._refresh_at_s = time.monotonic() + (self._refresh_s if is_complete else _INCOMPLETE_REFRESH_S)
        self._cluster_id = nodes.cluster_id.encode()
        if self._client.hosts != self._given + self._learned:  # at first, and after the user's own `set_hosts`
            self._given = list(self._client.hosts)
        others = sorted(addresses - set(self._given))
        self._use(random.sample(others, min(len(others), _LEARNED_MAX)))

    def _use(self, learned: list[Address]) -> None:
        if learned and self._client.randomize_hosts:
            self._client.randomize_hosts = False
            random.shuffle(self._given)
        self._learned = learned
        self._client.hosts = self._given + learned

    def _check_cluster(self, address: Address, options: dict[str, Any]) -> None:
        """Raise OSError unless a learned address leads to the session's cluster. `options` are kazoo's for the connection."""
        if address in self._skipped:
            self._skipped.remove(address)
            raise ConnectionRefusedError("the other nodes may be unreachable from here: trying the given addresses first")
        timeout_s = min(options["timeout"] or _CHECK_S, _CHECK_S)
        began_s = time.monotonic()
        try:
            plain = super().create_connection(**options | {"timeout": timeout_s})
            with plain, self._secured(plain, timeout_s) as connection, connection.makefile("rb") as reply:
                connection.settimeout(timeout_s)
                connection.sendall(CLUSTER_ID_WORD)
                cluster_id = reply.read(len(self._cluster_id))
        except OSError:
            if time.monotonic() - began_s > timeout_s / 2 and address in self._learned:
                after = self._learned.index(address) + 1
                self._skipped = set(self._learned[after:])
                self._use(self._learned[after:] + self._learned[:after])
            raise
        if cluster_id != self._cluster_id:
            raise ConnectionRefusedError(f"{join_address(*address)} does not report the id of this session's cluster")
        self.learned_address = join_address(*address)

    def _name_of(self, ip: str, port: int) -> str:
        """Return the client's name for an IP address. kazoo passes it on only from 2.11."""
        for host, its_port in self._client.hosts if self._client is not None else ():
            with suppress(OSError):
                if its_port == port and any(found[4][0] == ip for found in socket.getaddrinfo(host, port)):
                    return str(host)
        return ip

    def _secured(self, connection: socket.socket, timeout_s: float | None) -> socket.socket:
        """Return the socket to use for a connection. A subclass may start TLS here."""
        return connection

    def create_connection(self, *args: Any, **options: Any) -> Any:
        """Open a socket for kazoo. A learned address is checked first, on a separate connection."""
        if "address" in options:  # otherwise it is for a four-letter word
            ip, port = options["address"]
            self._dialled = (options.get("hostname") or self._name_of(ip, port), port)
            # kazoo's current round may still have an address that has left the list.
            is_learned = self._dialled in self._learned or (self._cluster_id and self._dialled not in self._client.hosts)
            if is_learned:
                self._check_cluster(self._dialled, options)
        return super().create_connection(*args, **options)

    def select(self, readers: list[Any], writers: list[Any], others: list[Any], timeout: float | None = None) -> Any:
        """Wait for kazoo's sockets. Its main loop also drives the discovery, which therefore needs no thread and no lock."""
        is_main_loop = len(readers) > 1
        if is_main_loop and self._pending is not None and self._pending.ready():
            self._learn(self._pending)
            self._pending = None
        ready = super().select(readers, writers, others, timeout)
        # A request postpones kazoo's next ping, so it is sent only when the server has just responded.
        if is_main_loop and self._refresh_at_s is not None and readers[0] in ready[0] and time.monotonic() >= self._refresh_at_s:
            self._request_list()
        return ready


class _DiscoveringTlsHandler(DiscoveringHandler, TlsHandler):
    """The same, with TLS on every connection."""


def discovering_client(hosts: str, profile: Profile | None, **options: Any) -> KazooClient:
    """Return a plain kazoo client that learns the other nodes. It replaces the handler in `options`, with the profile's TLS."""
    handler = DiscoveringHandler() if profile is None else _DiscoveringTlsHandler(profile)
    client = kazoo_client(hosts, profile, **options | {"handler": handler})
    handler.discover(client)
    return client
