"""Surveys on which nodes the partitions and blocks are, for the what-if engine. Those on the same nodes are counted together."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from loggos.capacity.impact.inputs import Copies, Holdings, Member
from loggos.files.blocks.placement import live_holders
from loggos.files.blocks.table_rows import AdminState
from loggos.files.context import paced
from loggos.files.limits import MIN_REPLICATION
from loggos.node.membership.messages import MemberStatus
from loggos.operations.members.drain import PlacementService
from loggos.operations.members.spare_check import in_sync_minimum


async def survey_holdings(statuses: Sequence[MemberStatus], placement: PlacementService) -> Holdings:
    """Return the members and the places of the data, as this node knows them."""
    topics = placement.topics
    stores = placement.blocks.stores
    all_blocks = placement.blocks.all.walk()
    counts: Counter[Copies] = Counter()
    examples: dict[Copies, str] = {}
    async for row in paced(topics.partitions.walk()):
        if (topic := topics.topics.get(row.topic)) is not None:
            live = sorted(each.node for each in row.isr if topics.is_replica_live(each))
            holders = sorted(each.node for each in row.isr)
            needed, minimum = in_sync_minimum(topics, row)
            missing = max(row.wanted_replicas - len(row.replicas), 0)
            key = Copies("partitions", tuple(holders), tuple(live), needed, missing=missing, minimum=minimum)
            key = replace(key, holds_logs=topic.holds_logs)
            counts[key] += 1
            examples.setdefault(key, f"{topic.name}-{row.number}")
    async for block in paced(all_blocks):
        if block.length:
            live = sorted(live_holders(block, stores))
            missing = max(block.target_replication - len(block.holders), 0)
            counts[Copies("blocks", tuple(sorted(block.holders)), tuple(live), missing=missing)] += 1
    up = {each.node for each in statuses if each.is_connected and not placement.is_fenced(each.node)}
    return Holdings(
        tuple(Member(each.node, each.is_voter, each.node in up, each.wants_vote) for each in statuses),
        tuple(replace(key, count=count, example=examples.get(key, "")) for key, count in counts.items()),
        tuple(store.node for store in stores if store.accepts_replicas),
        min(MIN_REPLICATION, sum(store.mode is AdminState.SERVICE and not store.is_removed for store in stores)),
        has_fleet=any(True for _ in placement.fleet.nodes),
    )
