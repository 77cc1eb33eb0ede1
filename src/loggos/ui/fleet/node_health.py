"""Asks every node how it is. That needs neither the fleet nor a quorum, and any user learns at least which nodes serve."""

from __future__ import annotations

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Final

from loggos.ui.clients import Clients
from loggos.ui.failures import Failure
from loggos.ui.fleet.reads import apart
from loggos.ui.history import USE_AGE_S, read_use
from loggos.ui.request import Gap, Request, link

MEMBERS_AGE_S: Final = 30.0  # only zones and drains come from that list, and they change rarely
USE: Final = "Resource use"


@dataclass(slots=True)
class Node:
    """What is known of a node. `status` is its page /status, and `use` its latest sample. Either may be empty."""

    id: int
    address: str
    error: str = ""  # why it has not responded
    is_seen_by_peers: bool = False
    has_leader: bool = False
    role: str = ""
    zone: str = ""
    is_draining: bool = False
    status: Mapping[str, Any] = field(default_factory=dict)
    use: Mapping[str, float] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """The node's name in a heading."""
        return f"Node {self.id}"

    @property
    def url(self) -> str:
        """The node's page."""
        return link("/nodes/show", id=self.id)

    @property
    def idle_processes(self) -> list[str]:
        """The kinds of its child processes that do not serve."""
        return [kind for kind in self.status.get("processes", ()) if not self.status.get(f"{kind}_process_serves")]

    @property
    def state(self) -> str:
        """The worst that is true of the node. It is merely "up" if the user may not see its status."""
        states = {
            "unreachable": self.error and self.is_seen_by_peers,
            "down": self.error,
            "no leader": not self.has_leader,
            "read-only": self.status.get("writes_refused"),
            "crash loop": self.status.get("crash_loops"),
            "draining": self.is_draining,
            "degraded": self.idle_processes,
            "healthy": self.status,
        }
        return next((state for state, holds in states.items() if holds), "up")


def _read_members(clients: Clients) -> dict[int, dict[str, Any]]:
    return {member["node"]: member for member in clients.admin.call("members/list")}


def _read_page(clients: Clients, path: str, console: str) -> Any:
    if not console:
        raise ConnectionError("its HTTP address is not known")
    return clients.node_page(path, console)


def nodes_of(request: Request) -> list[Node]:
    """Return all nodes, also those that are down."""
    known = request.read("Nodes", Clients.nodes)
    request.prefetch(read_use, age_s=USE_AGE_S)
    request.prefetch(_read_members, age_s=MEMBERS_AGE_S)
    with ThreadPoolExecutor(len(known), "probe") as threads:  # A node that hangs must not make the others look silent.
        nodes = list(threads.map(lambda each: _probe(request, Node(each.id, each.advertised), each.console), known))
    members = apart(request).read_optional("Members", _read_members, age_s=MEMBERS_AGE_S) or {}  # The admin API may be off.
    use = request.read_optional(USE, read_use, age_s=USE_AGE_S)
    connected = {peer["node"] for node in nodes for peer in node.status.get("members", ()) if peer["is_connected"]}
    for node in nodes:
        node.is_seen_by_peers = node.id in connected
        node.zone = members.get(node.id, {}).get("zone", "")
        node.is_draining = members.get(node.id, {}).get("is_draining", False)
        node.use = use.values["node"].get(str(node.id), {}) if use and node.state != "down" else {}
        if use and node.id in use.missing and node.state in ("healthy", "up"):
            request.gaps[f"{USE} of node {node.id}"] = Gap(Failure.UNAVAILABLE, use.missing[node.id])
    return nodes


def _probe(request: Request, node: Node, console: str) -> Node:
    """Add what a node reports about itself. An earlier response does not count, because silence is what this detects."""
    own = apart(request)
    status = own.read_optional("status", _read_page, "/status", console)
    gap = own.gaps.get("status")
    if status and gap is None:
        node.status = status
        node.has_leader = bool(status["leader"])
        node.role = status["role"]
    elif gap and gap.failure is Failure.DENIED:
        request.gaps["Node details"] = gap
        public = own.read_optional("public", _read_page, "/commands/srvr", console)
        gap = own.gaps.get("public")
        if public and gap is None:
            node.has_leader = not public["error"]
            node.role = public.get("server_stats", {}).get("server_state", "")
    node.error = gap.reason if gap else ""
    return node
