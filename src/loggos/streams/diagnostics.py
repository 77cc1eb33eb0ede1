"""Explains why a group was rebalanced, and why a partition lacks a leader or in-sync replicas.

The explanations are derived from the replicated metadata alone, so any node can give them.
"""

from __future__ import annotations

from datetime import UTC, datetime

from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.commands import IN_MEMORY
from loggos.streams.topics.table_rows import PartitionRow


def explain_group(machine: StreamsMachine, name: str) -> list[str]:
    """Return one line for each of a group's recent rebalances, or an empty list if there is no such group."""
    group = machine.groups.groups.get(name)
    if group is None:
        return []
    lines = [f"{_format_time(each.wall_ms)} generation {each.generation}: {each.why}" for each in group.rebalances]
    return lines or ["it has never had members"]


def explain_partition(machine: StreamsMachine, topic_name: str, number: int) -> list[str]:
    """Return lines that describe a partition's leader and lagging replicas, or an empty list if there is no such partition."""
    topics = machine.topics
    topic = topics.named(topic_name)
    row = topics.partitions.get((topic.id, number)) if topic is not None else None
    if row is None:
        return []
    lines = [_explain_leader(machine, row)]
    stalls = {stall.node: stall.why for stall in row.stalls}
    for node in row.replicas:
        if node not in row.in_sync:
            behind = stalls.get(node, "it has not caught up with the leader yet")
            what = behind if node in topics.brokers else "its broker is offline"
            lines.append(f"the replica on node {node} is not in sync: {what}")
        elif node in stalls:
            lines.append(f"the replica on node {node} is still in sync, but {stalls[node]}")
    if row.is_reassigning:
        lines.append(
            f"it is being reassigned: nodes {list(row.adding)} are added, and {list(row.removing)} leave once those are in sync"
        )
    return lines


def _explain_leader(machine: StreamsMachine, row: PartitionRow) -> str:
    topics = machine.topics
    if topics.has_leader(row):
        return f"node {row.leader} leads, in epoch {row.leader_epoch}; in-sync replicas: {list(row.in_sync)}"
    missing = [replica.node for replica in row.isr if not topics.is_replica_live(replica)]
    replaced = [node for node in missing if node in topics.brokers]
    if missing and IN_MEMORY in topics.topics[row.topic].settings:
        live = {(broker.node, broker.epoch) for broker in topics.brokers}
        reported = [each.node for each in row.reported_ends if (each.node, each.broker_epoch) in live]
        silent = [node for node in missing if node not in reported]
        return f"no leader: all in-sync replicas restarted; the longest log leads once nodes {silent} have reported theirs"
    if replaced:
        return f"no leader: only nodes {missing} had all acknowledged records, and {replaced} came back without their data"
    if missing:
        return f"no leader: waiting for node {' or '.join(map(str, missing))}, since no other has all acknowledged records"
    return "no leader yet: an election is in progress"


def _format_time(wall_ms: int) -> str:
    return datetime.fromtimestamp(wall_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")
