"""What a node tells operators beyond what its coordination service knows: the members of its cell, and how they fare."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from loggos.base.ids import NodeId
from loggos.base.interfaces import Environment
from loggos.base.limits import WINDOW_SLOTS
from loggos.node.config import NodeConfig
from loggos.node.replica import Replica

PORT_MAX: Final = 65_535


def members_text(config: NodeConfig, client_addresses: Mapping[NodeId, str]) -> bytes:
    """What /zookeeper/config says, in ZooKeeper's form. Clients that follow it connect to the addresses it names and to no other:
    so it names all, or it is empty, as that of a node alone is. ZooKeeper has two ports for peers and refuses a line where they
    are the same; here is one, and nobody dials the other."""
    if len(client_addresses) == 1 or not all(client_addresses.values()):
        return b""
    lines = []
    for node, (host, port) in sorted(config.peer_addresses().items()):
        role = "participant" if str(node) in config.voters else "observer"
        other = port + 1 if port < PORT_MAX else port - 1
        lines.append(f"server.{node}={bracketed(host)}:{port}:{other}:{role};{client_addresses[node]}")
    return "\n".join([*lines, "version=0"]).encode()


def bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def extra_monitor_values(config: NodeConfig, env: Environment, replica: Replica) -> dict[str, object]:
    """Further lines of mntr, under ZooKeeper's names: descriptors of this process, and on a leader who follows it."""
    found: dict[str, object] = {}
    descriptors = env.descriptors()
    if descriptors is not None:
        found["open_file_descriptor_count"], found["max_file_descriptor_count"] = descriptors
    found["quorum_size"] = len(config.voters)
    if replica.leader == config.node:
        following = [node for node in config.peer_addresses() if node != config.node and replica.mesh.is_up(node)]
        synced = [node for node in following if is_synced(replica, node)]
        found["learners"] = len(following)
        found["followers"] = sum(str(node) in config.voters for node in following)  # what releases up to 3.5 said
        found["leader_uptime"] = int(replica.leader_tracker.term_elapsed_s * 1000)
        found["synced_non_voting_followers"] = 0
        found["synced_followers"] = sum(str(node) in config.voters for node in synced)
        found["synced_observers"] = sum(str(node) in config.learners for node in synced)
    return found


def is_synced(replica: Replica, node: NodeId) -> bool:
    """Is the peer as far as this leader, but for what may be on its way?"""
    return replica.engine.peer_chosen(node) + WINDOW_SLOTS >= replica.status.chosen
