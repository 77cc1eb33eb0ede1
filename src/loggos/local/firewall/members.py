"""The installed node's part: it writes its members' addresses for its own firewall, and announces itself to theirs.

A peer's list lacks this node if the peer was off when it joined, if it has moved, or if it connects from another address
than the advertised one. The peer's admin port is open, so the node proves its membership there (admin/api/announcing.py).
"""

from __future__ import annotations

import asyncio
import json
import logging
import socket
import threading
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final

from loggos.app.build import Node
from loggos.base.addresses import join_address
from loggos.base.errors import ConfigError
from loggos.client.transport import API_PATH, CONNECT_TIMEOUT_S, RESPONSE_ERRORS, open_connection, send
from loggos.local.firewall.inputs import MEMBERS_FILE, read_members
from loggos.local.firewall.state import FirewallState, firewall_state
from loggos.local.node_settings import STANDARD_PEER_PORT
from loggos.local.relocation import read_seed
from loggos.node.config import Ports, parse_address, parse_ip
from loggos.node.membership.endpoints import KEY_PURPOSE, MEMBERS_ANNOUNCE
from loggos.node.membership.saved_members import MemberRecord
from loggos.node.ports import ADMIN, PEER
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem
from loggos.operations.problems.wording import node_link
from loggos.security.node_location import read_location
from loggos.security.secrets_directory import SecretsDirectory
from loggos.security.tls_contexts import NO_CHECK_TIME, client_context

logger = logging.getLogger("loggos.cli.firewall")

_POLL_S: Final = 1.0
_INHERITED_S: Final = 10.0  # for which the last run's addresses stay, while names are resolved and peers announce themselves
_RETRY_S: Final = 2.0  # between announcements to a peer that is not connected
_REPEAT_S: Final = 60.0  # the same for one that is, because a route or a temporary address may change under an open connection


def firewall_problems(node: int, state: FirewallState) -> list[Problem]:
    """Return the problem of a node whose rules are not known to be in force, unless its owner has turned them off."""
    if state.state in ("protected", "off"):
        return []
    what = f"The ports of node {node} for tasks and for other nodes may be open to every machine"
    cause = f"On its machine, {state.reason}"
    return [problem("firewall_missing", node, what, cause, f"There, {state.remedy}", node_link(node))]


@dataclass(slots=True)
class _Peer:
    """The outcome of the last announcement at one admin address. While `thread` runs, only it writes the last two fields."""

    thread: threading.Thread | None = None
    began_s: float = float("-inf")
    was_connected: bool = False
    resolved: tuple[str, ...] = ()
    status: int = 0


class MemberAddresses:
    """Runs in every installed node, also without a firewall of its own."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._roster = node.member.roster
        self._secrets = SecretsDirectory(node.config.security.secrets)
        self._peers: dict[tuple[str, int], _Peer] = {}
        self._failure = ""
        self._inherited = {str(each.network_address) for each in read_members(self._secrets.path / MEMBERS_FILE)}

    async def run(self) -> None:
        """Follow the membership, and report the firewall's state. Never returns."""
        began_s = time.monotonic()
        while True:
            self._node.problems.report("firewall", firewall_problems(self._node.config.id, firewall_state()), _REPEAT_S)
            if record := self._roster.record:
                self._announce_to_all(record)
                self.write(time.monotonic() - began_s)
            await asyncio.sleep(_POLL_S)

    def _targets(self) -> dict[tuple[str, int], bool]:
        """Return the admin address of each peer and of the seed, and whether it is connected."""
        mesh = self._node.member.mesh
        known = read_location(self._secrets.path).nodes
        targets = {}
        if self._roster.is_cut_off() and (seed := read_seed(self._secrets.path)):
            targets[seed[0], _usual_admin_port(seed[1])] = False
        for node, link in mesh.links.items():
            host, port = link.address
            targets[host, parse_address(known[node][1])[1] if node in known else _usual_admin_port(port)] = mesh.is_up(node)
        return targets

    def _announce_to_all(self, record: MemberRecord) -> None:
        targets = self._targets()
        self._peers = {address: self._peers.get(address) or _Peer() for address in targets}
        for address, peer in self._peers.items():
            if peer.status == HTTPStatus.GONE:
                self._roster.on_removed(record.cluster_id)
            peer.was_connected &= targets[address]  # a peer that restarts forgets the announcement
            is_due = time.monotonic() - peer.began_s >= (_REPEAT_S if peer.was_connected else _RETRY_S)
            if is_due and not (peer.thread and peer.thread.is_alive()):
                peer.began_s = time.monotonic()
                peer.was_connected = targets[address]
                # The loop's executor is not used, since silent peers would fill it, and delay the node's exit.
                peer.thread = threading.Thread(target=self._announce, args=(address, peer, record), daemon=True)
                peer.thread.start()

    def _announce(self, address: tuple[str, int], peer: _Peer, record: MemberRecord) -> None:
        with suppress(ConfigError, *RESPONSE_ERRORS):  # the mesh reports a peer that cannot be reached
            peer.resolved = tuple(str(each[4][0]) for each in socket.getaddrinfo(*address, type=socket.SOCK_STREAM))
            context = client_context(self._secrets.ca_bundle())
            context.verify_flags |= NO_CHECK_TIME
            identity = {key: getattr(record, key) for key in ("node", "joined", "cluster_id", "recovered_from")}
            body = json.dumps({"secret": self._secrets.keys(KEY_PURPOSE)[0].hex(), **identity}).encode()
            with closing(open_connection(join_address(*address), context)) as connection:
                peer.status = send(connection, API_PATH + MEMBERS_ANNOUNCE.name, body, "", CONNECT_TIMEOUT_S).status

    def write(self, uptime_s: float) -> None:
        """Save the addresses to admit, if they have changed."""
        hosts = {self._node.config.own_address[0], *(link.address[0] for link in self._node.member.mesh.links.values())}
        resolved = [each for (host, _), peer in self._peers.items() if host in hosts for each in peer.resolved]
        addresses = {*filter(parse_ip, hosts), *resolved, *self._roster.sources()}
        if uptime_s < _INHERITED_S:
            addresses |= self._inherited
        text = "".join(f"{each}\n" for each in sorted(addresses)).encode()
        with suppress(OSError):
            if (self._secrets.path / MEMBERS_FILE).read_bytes() == text:
                return
        try:
            self._secrets.write(MEMBERS_FILE, text)
            self._failure = ""
        except ConfigError as error:
            if self._failure != str(error):
                logger.warning("the members' addresses were not saved, so the firewall cannot follow them", {"why": str(error)})
            self._failure = str(error)


def _usual_admin_port(peer_port: int) -> int:
    return Ports().console if peer_port == STANDARD_PEER_PORT else peer_port - PEER + ADMIN
