"""Surveys on which nodes the partitions and blocks are stored, so that the effect of losing or adding a node can be predicted.

Partitions or blocks that are on the same nodes and have the same needs are counted together, as one `Copies`.
"""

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
    counts: Counter[Copies] = Counter()  # The keys have no count and no example yet.
    examples: dict[Copies, str] = {}
    async for row in paced(topics.partitions.walk()):
        if (topic := topics.topics.get(row.topic)) is not None:
            needed, minimum = in_sync_minimum(topics, row)
            key = Copies(
                "partitions",
                holders=tuple(sorted(replica.node for replica in row.isr)),
                live=tuple(sorted(replica.node for replica in row.isr if topics.is_replica_live(replica))),
                needed=needed,
                missing=max(row.wanted_replicas - len(row.replicas), 0),
                minimum=minimum,
                holds_logs=topic.holds_logs,
            )
            counts[key] += 1
            examples.setdefault(key, f"{topic.name}-{row.number}")
    async for block in paced(all_blocks):
        if block.length:
            key = Copies(
                "blocks",
                holders=tuple(sorted(block.holders)),
                live=tuple(sorted(live_holders(block, stores))),
                missing=max(block.target_replication - len(block.holders), 0),
            )
            counts[key] += 1
    up = {status.node for status in statuses if status.is_connected and not placement.is_fenced(status.node)}
    stores_in_service = sum(store.mode is AdminState.SERVICE and not store.is_removed for store in stores)
    return Holdings(
        members=tuple(Member(each.node, each.is_voter, is_up=each.node in up, wants_vote=each.wants_vote) for each in statuses),
        copies=tuple(replace(key, count=count, example=examples.get(key, "")) for key, count in counts.items()),
        stores=tuple(store.node for store in stores if store.accepts_replicas),
        stores_needed=min(MIN_REPLICATION, stores_in_service),
        has_fleet=any(True for _ in placement.fleet.nodes),
    )
