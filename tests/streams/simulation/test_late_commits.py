"""An offset commit waits at a coordinator that is cut off, while its client moves on. Then that broker gets the group back."""

import asyncio

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.coordinator_lookup import coordinator_for
from tests.streams.simulation.client import PORT, Client, Connection, request_frame
from tests.streams.simulation.test_replication import Scene, until

pytestmark = pytest.mark.slow


def commit(group, offset):
    partitions = [{"partition_index": 0, "committed_offset": offset}]
    return {"group_id": group, "generation_id_or_member_epoch": -1, "topics": [{"name": "t", "partitions": partitions}]}


def test_a_buffered_commit_from_before_a_fence_does_not_overwrite_a_later_one():
    scene = Scene()

    async def scenario():
        broker = scene.brokers[1]
        env = broker.context.env
        addresses = {node: host.address for node, host in enumerate(scene.cluster.hosts, 1)}
        group = next(name for name in map(str, range(99)) if coordinator_for(name, broker.topics.brokers) == 2)
        links = [("n2", "n2/data"), ("n2/data", "n2")]
        for link in links:
            scene.env.network.cut(*link)
        await until(lambda: 2 not in broker.topics.brokers)

        abandoned = Connection()
        await env.network.connect(addresses[2], PORT, lambda: abandoned)
        heartbeat = request_frame("Heartbeat", {"group_id": group, "member_id": "m"})
        abandoned.transport.write(heartbeat + request_frame("OffsetCommit", commit(group, 5)))
        successor = coordinator_for(group, broker.topics.brokers)
        response = await Client(env, addresses).request(successor, "OffsetCommit", commit(group, 9))
        assert response.topics[0].partitions[0].error_code == Code.NONE

        for link in links:
            scene.env.network.restore_link(*link)
        await until(lambda: 2 in broker.topics.brokers)
        await asyncio.sleep(3)
        assert [row.offset for row in broker.groups.tables.offsets_in(group)] == [9]
        response = await Client(env, addresses).request(2, "OffsetCommit", commit(group, 10))
        assert response.topics[0].partitions[0].error_code == Code.NONE

    scene.play(scenario)
