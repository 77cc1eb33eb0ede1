"""What is wrong with the nodes. These are the root causes of most other problems."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from loggos.ui.area import Problem
from loggos.ui.fleet.node_health import Node
from loggos.ui.formatting import counted, size

DISK_WARNING: Final = 0.9  # of its size; the capacity plan counts a disk as full from here
DISK_CRITICAL: Final = 0.98
_PURPOSES: Final = {"data": "topics and files", "agent": "the fleet"}


def node_problems(nodes: Sequence[Node]) -> list[Problem]:
    """Return the problems of the cluster as a whole, and then those of single nodes."""
    if all(node.error for node in nodes):
        cause = "; ".join(dict.fromkeys(node.error for node in nodes))
        return [Problem("No node responds", cause, "Start the nodes, or check the console's network", "/nodes", True)]
    has_quorum = any(node.has_leader for node in nodes)
    found = [] if has_quorum else [_no_quorum(nodes)]
    if refusing := next((node for node in nodes if node.status.get("writes_refused")), None):
        cause, _, remedy = refusing.status["writes_refused"].rpartition(": ")
        found.append(Problem("The cluster refuses writes", cause, remedy, "/nodes", True))
    own = [problem for node in nodes for problem in _of_node(node, has_quorum)]
    return found + sorted([*own, *_broken_links(nodes), *_full_disks(nodes)], key=lambda problem: not problem.is_critical)


def _no_quorum(nodes: Sequence[Node]) -> Problem:
    silent = [node.name.lower() for node in nodes if node.error]
    cause = f"{len(nodes) - len(silent)} of {counted(len(nodes), 'node')} responded, without a leader, so nothing can be changed"
    remedy = f"Start {' and '.join(silent)}" if silent else "Check the network between the nodes"
    return Problem("The cluster has no quorum", cause, f"{remedy}: a majority of the voters must be connected", "/nodes", True)


def _of_node(node: Node, has_quorum: bool) -> Iterator[Problem]:
    if node.state == "unreachable":
        cause = f"Other nodes are connected to it, but the console's request failed: {node.error}"
        yield Problem(f"{node.name} does not respond", cause, "Check whether it hangs, or its HTTP port is blocked", node.url)
    elif node.error:
        remedy = "Start it again; its `node.log` says why it stopped. If its machine is lost, see `loggos members --help`"
        yield Problem(f"{node.name} is down", node.error, remedy, node.url, True)
    elif has_quorum and not node.has_leader:
        cause = "It is starting, or is cut off from the other nodes"
        yield Problem(f"{node.name} has no leader", cause, "Its `node.log` names the nodes that it cannot reach", node.url)
    fleet = node.status.get("fleet", {})
    if fleet.get("unavailable"):
        cause = f"It is {fleet['unavailable']}"
        yield Problem(f"{node.name} takes no tasks", cause, "Unless that is intended, read its `node.log`", node.url)
    for kind, process in node.status.get("processes", {}).items():
        what = f"{node.name} does not serve {_PURPOSES.get(kind, kind)}"
        if kind in node.status.get("crash_loops", ()):
            cause = f"Its {kind} process is in a crash loop, after {counted(process['starts'], 'start')}: {process['why']}"
            yield Problem(what, cause, "Correct the error in its `node.log`. The node keeps trying", node.url, True)
        elif kind in node.idle_processes and node.has_leader and not node.is_draining:
            cause = f"Its {kind} process is starting, or does not respond{process['why'] and ': '}{process['why']}"
            yield Problem(what, cause, "If this lasts, read its `node.log`", node.url)


def _broken_links(nodes: Sequence[Node]) -> Iterator[Problem]:
    """Yield one problem if nodes that serve cannot reach each other."""
    serving = {node.id: node.status.get("away", ()) for node in nodes if node.has_leader}
    pairs = [(one, other) for one, away in serving.items() for other in away if one < other and one in serving.get(other, ())]
    if pairs:
        cause = "There is no connection between " + ", or ".join(f"nodes {one} and {other}" for one, other in pairs)
        remedy = "Check the network between their peer addresses: the loss of another node may cost the quorum"
        yield Problem("Some nodes cannot reach each other", cause, remedy, "/nodes")


def _full_disks(nodes: Sequence[Node]) -> Iterator[Problem]:
    for node in (each for each in nodes if each.use.get("disk_total")):
        share = node.use["disk"] / node.use["disk_total"]
        if share >= DISK_WARNING:
            what = f"The disk of node {node.id} is {int(100 * share)} % full"
            cause = f"{size(node.use['disk_total'] - node.use['disk'])} are free on the volume of its data directory"
            remedy = "Shorten the retention of large topics, delete files, or enlarge the volume"
            yield Problem(what, cause, remedy, node.url, share >= DISK_CRITICAL)
