"""OffsetDelete in a simulated cluster, for a group whose member subscribes by a regular expression."""

from types import SimpleNamespace

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.consumers.group import ConsumerHeartbeat
from loggos.streams.kafka.group_admin import delete_offsets
from loggos.streams.topics.creation import TopicSpec
from tests.streams.simulation.test_replication import Scene

pytestmark = pytest.mark.slow


def test_offsets_of_a_topic_that_matches_a_subscribed_pattern_are_kept():
    scene = Scene()

    async def scenario():
        broker = scene.brokers[1]
        await broker.create_topic(TopicSpec("other"))
        errors = {name: await broker.groups.coordinator_error(name) for name in "abcdefghij"}
        group = next(name for name, error in errors.items() if error == Code.NONE)
        await broker.groups.heartbeat(group, ConsumerHeartbeat("m", 0, rebalance_ms=1_000, owned=(), pattern="t.*"))
        topics = [SimpleNamespace(name=name, partitions=[SimpleNamespace(partition_index=0)]) for name in ("t", "other")]
        response = await delete_offsets(broker, SimpleNamespace(message=SimpleNamespace(group_id=group, topics=topics)))
        codes = [topic["partitions"][0]["error_code"] for topic in response["topics"]]
        assert codes == [Code.GROUP_SUBSCRIBED_TO_TOPIC, Code.NONE]

    scene.play(scenario)
