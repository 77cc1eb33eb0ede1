"""Cluster information in ZooKeeper's formats: the content of /zookeeper/config, and some values of the `mntr` command."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from loggos.base.addresses import join_address
from loggos.base.ids import NodeId
from loggos.base.interfaces import Environment
from loggos.base.limits import WINDOW_SLOTS
from loggos.node.config import parse_address
from loggos.node.registrations.state_machine import NodeInfo
from loggos.node.replica import Replica

PORT_MAX: Final = 65_535


def members_text(nodes: Mapping[NodeId, NodeInfo], client_addresses: Mapping[NodeId, str] | None, version: int = 0) -> bytes:
    """Return the content of /zookeeper/config in ZooKeeper's format. `version` is the log slot of the last change of members.

    `client_addresses` is None unless they are to be published (docs/decisions/coordination.md). Curator connects only to
    the addresses that are listed, so the text is empty until all are known. It is also empty for a single node, as for a
    standalone server. ZooKeeper's format has two peer ports, which must differ. Loggos has only one, so the second is a
    placeholder that is never dialled.
    """
    is_incomplete = client_addresses is not None and not all(client_addresses.values())
    if len(nodes) <= 1 or is_incomplete:
        return b""
    lines = []
    for node, info in nodes.items():
        host, port = parse_address(info.address)
        role = "participant" if info.is_voter else "observer"
        other = port + 1 if port < PORT_MAX else port - 1
        client = "" if client_addresses is None else f";{client_addresses[node]}"
        lines.append(f"server.{node}={join_address(host, port)}:{other}:{role}{client}")
    return "\n".join([*lines, f"version={version:x}"]).encode()


def extra_monitor_values(nodes: Mapping[NodeId, NodeInfo], env: Environment, replica: Replica) -> dict[str, object]:
    """Return values for ZooKeeper's `mntr` command: file descriptors, the quorum size, and a leader's follower counts."""
    found: dict[str, object] = {}
    descriptors = env.descriptors()
    if descriptors is not None:
        found["open_file_descriptor_count"], found["max_file_descriptor_count"] = descriptors
    found["quorum_size"] = sum(info.is_voter for info in nodes.values())
    if replica.leader == replica.node:
        following = [node for node in nodes if node != replica.node and replica.mesh.is_up(node)]
        synced = [node for node in following if is_synced(replica, node)]
        found["learners"] = len(following)
        found["followers"] = sum(nodes[node].is_voter for node in following)  # the name up to ZooKeeper 3.5
        found["leader_uptime"] = int(replica.leader_tracker.term_elapsed_s * 1000)
        found["synced_non_voting_followers"] = 0
        found["synced_followers"] = sum(nodes[node].is_voter for node in synced)
        found["synced_observers"] = sum(not nodes[node].is_voter for node in synced)
    return found


def is_synced(replica: Replica, node: NodeId) -> bool:
    """Return whether a follower is at most WINDOW_SLOTS log slots behind this leader, and so counts as synced in `mntr`."""
    return replica.engine.peer_chosen(node) + WINDOW_SLOTS >= replica.status.chosen
