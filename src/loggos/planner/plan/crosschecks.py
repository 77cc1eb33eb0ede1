"""Compares a capacity plan with queueing rules of thumb and with the published sizing rules of other systems.

A failed check does not change the plan. It shows that the plan depends on something that the rule ignores, or that the rule was
made for another workload.

Sources: sizing_rules.py; Halfin and Whitt (1981) for square-root staffing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import sqrt
from typing import Final, NamedTuple

from loggos.planner.plan import sizing_rules
from loggos.planner.plan.fault_tolerance import loss_cases, survivors, utilisation_before_loss
from loggos.planner.plan.formatting import format_number
from loggos.planner.plan.intent import estimate
from loggos.planner.plan.make import Plan
from loggos.planner.plan.scenarios import LoadScenario

STAFFING_QUALITY: Final = 1.0  # Q of square-root staffing: about one request in five waits


class CrossCheck(NamedTuple):
    """The result of comparing a capacity plan with one published sizing rule. `words` gives the numbers that were compared.

    `agrees` is None if the rule is only informational.
    """

    rule: str
    agrees: bool | None
    words: str


def crosschecks(plan: Plan) -> list[CrossCheck]:
    """Compare a capacity plan with every published sizing rule that applies to it (Kafka, HDFS and others)."""
    rules: tuple[Callable[[Plan], Iterator[CrossCheck]], ...] = (
        check_headroom,
        check_staffing,
        check_kafka,
        check_partitions,
        check_redpanda,
        check_hdfs,
        check_voters,
    )
    return [check for rule in rules for check in rule(plan)]


def middle_scenario(plan: Plan) -> LoadScenario:
    """Return the load that a capacity plan considers most likely, as opposed to its low and high estimates."""
    return plan.expected.middle


def check_headroom(plan: Plan) -> Iterator[CrossCheck]:
    """Yield a pass/fail check that a capacity plan stays within its utilisation limit after the failures that it must survive."""
    best = plan.chosen
    intent = plan.intent
    left = min(survivors(best.nodes, intent.site, case) for case in loss_cases(intent.survive))
    allowed = utilisation_before_loss(best.nodes, best.nodes - left, intent.utilisation_max)
    busy = best.utilisation.value
    text = f"to stay at {intent.utilisation_max:g} after losing {best.nodes - left} of {best.nodes} nodes, utilisation may be"
    yield CrossCheck("headroom for losses", busy <= allowed + 1e-9, f"{text} {allowed:.3f}; the plan's is {busy:.3f}")


def check_staffing(plan: Plan) -> Iterator[CrossCheck]:
    """Yield a pass/fail check that a capacity plan has enough cores after failures, by the square-root staffing rule.

    That rule asks for the mean number of busy cores plus its square root. Nothing is yielded if the CPU time of a request is
    unknown.
    """
    service = plan.intent.demand.service
    best = plan.chosen
    if service is None:
        return
    offered = middle_scenario(plan).per_s * estimate(service.mean_ms).value / 1000 / best.kind.speed
    cores = offered + STAFFING_QUALITY * sqrt(offered)
    have = best.alive * best.kind.cores
    text = (
        f"{format_number(offered)} cores are busy at all times; with one queue for all,"
        f" {format_number(cores)} would be enough; {have} are left"
    )
    yield CrossCheck("square-root staffing", have >= cores, f"{text} after losses. The rest covers per-node queues and headroom")


def check_kafka(plan: Plan) -> Iterator[CrossCheck]:
    """Yield a pass/fail check that a capacity plan has the cores and memory that Google's sizing rule for Kafka recommends.

    Nothing is yielded if the plan has no Kafka topics.
    """
    if plan.intent.streams is None:
        return
    flow = middle_scenario(plan)
    best = plan.chosen
    recommended = sizing_rules.kafka_cluster(flow.produce_mb_per_s, flow.consume_mb_per_s, plan.groups["streams"].total)
    have = best.nodes * best.kind.cores
    memory = best.nodes * best.kind.memory_gb
    text = (
        f"{format_number(recommended.write_equivalent)} MB/s of write equivalents need"
        f" {recommended.cores} cores and {recommended.memory_gib} GiB"
    )
    agrees = have >= recommended.cores and memory >= recommended.memory_gib
    yield CrossCheck("Kafka cluster (Google)", agrees, f"{text}; the plan has {have} cores and {format_number(memory)} GB")


def check_partitions(plan: Plan) -> Iterator[CrossCheck]:
    """Yield a pass/fail check that a capacity plan has as many Kafka partitions as Confluent recommends for its throughput."""
    streams = plan.intent.streams
    if streams is None or plan.partitions is None:
        return
    high = plan.expected.scenarios[-1]
    least = sizing_rules.partitions(high.produce_mb_per_s, streams.partition_produce_mb_per_s, streams.partition_consume_mb_per_s)
    text = f"max(t/p, t/c) for {format_number(high.produce_mb_per_s)} MB/s gives {least}; the plan has {plan.partitions.total}"
    yield CrossCheck("partitions (Confluent)", plan.partitions.total >= least, text)


def check_redpanda(plan: Plan) -> Iterator[CrossCheck]:
    """Yield whether a capacity plan has the memory that Redpanda recommends per partition replica and per core."""
    if plan.partitions is None:
        return
    best = plan.chosen
    recommended = sizing_rules.redpanda_memory_gb(plan.partitions.total, plan.partitions.replication)
    have = best.nodes * best.kind.memory_gb
    text = (
        f"{plan.partitions.total:,} partitions of {plan.partitions.replication} replicas at 2 MB"
        f" need {format_number(recommended)} GB"
    )
    yield CrossCheck("partition memory (Redpanda)", have >= recommended, f"{text}; the plan has {format_number(have)} GB")
    least = sizing_rules.redpanda_core_memory_gb(best.kind.cores)
    text = f"2 GB per core need {least:g} GB per node; {best.kind.name} has {best.kind.memory_gb:g}"
    yield CrossCheck("memory per core (Redpanda)", best.kind.memory_gb >= least, text)


def check_hdfs(plan: Plan) -> Iterator[CrossCheck]:
    """Yield whether a capacity plan's node count and memory satisfy the HDFS rules for data per DataNode and NameNode heap."""
    if plan.intent.data is None:
        return
    best = plan.chosen
    replication = plan.groups["data"].total
    size_gb = middle_scenario(plan).data_gb
    raw_tb = size_gb * replication / 1000
    least = sizing_rules.datanodes(raw_tb)
    text = f"{format_number(raw_tb)} TB with all replicas need at least {least} at 100 TB each; the plan has {best.nodes}"
    yield CrossCheck("node density (HDFS)", best.nodes >= least, text)
    heap = sizing_rules.namenode_heap_gb(sizing_rules.hdfs_blocks(size_gb * 1000, 128, 1))
    text = f"as files of 128 MB blocks, the namespace would take {format_number(heap)} GB of a NameNode's heap"
    yield CrossCheck("names in memory (HDFS)", best.kind.memory_gb * plan.intent.utilisation_max >= heap, text)


def check_voters(plan: Plan) -> Iterator[CrossCheck]:
    """Yield pass/fail checks of a capacity plan's consensus group against the sizing advice for ZooKeeper and etcd."""
    group = plan.groups.get("voters")
    if group is None:
        return
    survive = plan.intent.survive
    best = plan.chosen
    lost = group.total - min(survivors(group.total, plan.intent.site, case) for case in loss_cases(survive))
    if lost <= 3:
        servers = sizing_rules.zookeeper_ensemble(lost)
        text = f"an ensemble of {servers} survives the loss of {lost}; the plan has {group.total} voters"
        yield CrossCheck("ensemble (ZooKeeper)", group.total >= servers or lost == 0, text)
    member = sizing_rules.etcd_member(heavy=False)
    fits = best.kind.cores >= member.cores[0] and best.kind.memory_gb >= member.memory_gb[0]
    text = f"a member should have {member.cores[0]} to {member.cores[1]} cores, {member.memory_gb[0]} GB, and a disk with an"
    text += f" 8 KB fdatasync below {member.fsync_ms_max:g} ms; {best.kind.name} has {best.kind.cores} cores and"
    yield CrossCheck("hardware of voters (etcd)", fits, f"{text} {best.kind.memory_gb:g} GB; measure its fdatasync")
