"""Surveys which nodes store the cluster's data, so that the effect of losing or adding a node can be predicted.

The data consists of the *partitions* of Kafka topics, and the *blocks* of files. Partitions or blocks that are on the same nodes,
and have the same replication needs, are counted together as one `Copies`. In that record, `holders` are the nodes that have all
acknowledged data, `live` are those of them that serve it at present, and `missing` counts the replicas that are wanted but not
assigned to any node.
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
    """Return the cluster's nodes and where the data is stored, as this node knows them.

    `statuses` has one entry for each node, and `placement` gives access to the tables of topics, blocks and block stores.
    """
    topics = placement.topics
    stores = placement.blocks.stores
    all_blocks = placement.blocks.all.walk()
    # A `Copies` serves as its group's key. Its `count` and `example` are filled in at the end.
    counts: Counter[Copies] = Counter()
    examples: dict[Copies, str] = {}
    # `paced` lets the event loop run during a long walk.
    async for row in paced(topics.partitions.walk()):
        if (topic := topics.topics.get(row.topic)) is not None:
            # `minimum` is min.insync.replicas. `needed` is what a write with acks=all needs, which is less if the partition has
            # fewer replicas.
            needed, minimum = in_sync_minimum(topics, row)
            key = Copies(
                "partitions",
                holders=tuple(sorted(replica.node for replica in row.isr)),
                live=tuple(sorted(replica.node for replica in row.isr if topics.is_replica_live(replica))),
                needed=needed,
                missing=max(row.wanted_replicas - len(row.replicas), 0),
                minimum=minimum,
                # The topic holds the output of applications.
                holds_logs=topic.holds_logs,
            )
            counts[key] += 1
            examples.setdefault(key, f"{topic.name}-{row.number}")
    async for block in paced(all_blocks):
        # An empty block has no data to lose.
        if block.length:
            key = Copies(
                "blocks",
                holders=tuple(sorted(block.holders)),
                live=tuple(sorted(live_holders(block, stores))),
                missing=max(block.target_replication - len(block.holders), 0),
            )
            counts[key] += 1
    # A node that hangs may stay connected, but the leader fences it.
    up = {status.node for status in statuses if status.is_connected and not placement.is_fenced(status.node)}
    stores_in_service = sum(store.mode is AdminState.SERVICE and not store.is_removed for store in stores)
    return Holdings(
        members=tuple(Member(each.node, each.is_voter, is_up=each.node in up, wants_vote=each.wants_vote) for each in statuses),
        copies=tuple(replace(key, count=count, example=examples.get(key, "")) for key, count in counts.items()),
        stores=tuple(store.node for store in stores if store.accepts_replicas),
        # Writing a file needs this many block stores.
        stores_needed=min(MIN_REPLICATION, stores_in_service),
        # This is true if any node runs applications.
        has_fleet=any(True for _ in placement.fleet.nodes),
    )
