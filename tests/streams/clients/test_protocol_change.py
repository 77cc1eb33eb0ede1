"""Rolling changes between the classic and the consumer protocol, and group settings, on Loggos and on Apache Kafka."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from loggos.protocols.kafka.codec import reader, writer
from loggos.protocols.kafka.errors import Code
from loggos.testing import start_cluster
from tests.interop import kafka
from tests.skip_ledger import has_java_compiler
from tests.streams.clients.test_tools import said
from tests.streams.clients.with_confluent import committed_offsets
from tests.streams.groups.test_conversion_seeds import subscription
from tests.streams.kafka.raw import Raw
from tests.streams.kafka.running import catch_up
from tests.waiting import wait_for

# A signal cannot interrupt librdkafka, so a thread enforces the timeout.
pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.timeout(method="thread")]
TOPIC, BROKER, GROUP = 2, 4, 32
HEARTBEAT = "consumer.heartbeat.interval.ms"
DEADLINE_S = 120


def prepare(servers: str, name: str) -> Any:
    """Create a topic of four partitions, and return the coordinator of the group with the same name."""
    admin = AdminClient({"bootstrap.servers": servers})
    admin.create_topics([NewTopic(name, 4)])[name].result()
    catch_up(servers)
    with Raw(servers.partition(",")[0]) as raw:
        wait_for(lambda: not raw.request("FindCoordinator", 1, {"key": name}).error_code)
        found = raw.request("FindCoordinator", 1, {"key": name})
    with connect(found) as raw:
        wait_for(lambda: not raw.request("DescribeGroups", 0, {"groups": [name]}).groups[0].error_code)
    return found


def connect(broker: Any) -> Raw:
    return Raw(f"{broker.host}:{broker.port}")


def alter(raw: Raw, group: str, name: str, value: str | None) -> Any:
    change = {"name": name, "value": value, "config_operation": int(value is None)}
    resource = {"resource_type": GROUP, "resource_name": group, "configs": [change]}
    return raw.request("IncrementalAlterConfigs", 1, {"resources": [resource]}).responses[0].error_code


def describe(raw: Raw, kind: int, name: str) -> dict[str, Any]:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": None}
    return {each.name: each for each in raw.request("DescribeConfigs", 4, {"resources": [resource]}).results[0].configs}


def consumer_heartbeat(raw: Raw, name: str, epoch: int) -> Any:
    joining = {"rebalance_timeout_ms": 60_000, "subscribed_topic_names": [name], "topic_partitions": []}
    return raw.request("ConsumerGroupHeartbeat", 1, {"group_id": name, "member_id": "new", "member_epoch": epoch, **joining})


def knows_topic(raw: Raw, name: str) -> bool:
    """Whether the coordinator assigns the topic's partitions. Apache Kafka's learns of a topic some time after its creation."""
    assignment = consumer_heartbeat(raw, name, 0).assignment
    consumer_heartbeat(raw, name, -1)
    raw.request("DeleteGroups", 1, {"groups_names": [name]})
    return bool(assignment and assignment.topic_partitions)


def is_stable(servers: str, name: str) -> bool:
    """Whether a broker lists the group as stable. A broker that a test has killed is skipped."""
    for address in servers.split(","):
        with suppress(ConnectionError), Raw(address) as raw:
            if name in [group.group_id for group in raw.request("ListGroups", 4, {"states_filter": ["Stable"]}).groups]:
                return True
    return False


def roll(servers: str, name: str, assignor: str, is_static: bool, midway: Callable[[], None] = lambda: None) -> None:
    """Restart two librdkafka consumers with the consumer protocol, one after the other, and then with the classic one."""
    members: dict[int, Consumer] = {}
    owned: list[set[int]] = [set(), set()]
    lost: list[Any] = []
    partitions = [TopicPartition(name, number) for number in range(4)]

    def restart(number: int, protocol: str) -> None:
        if number in members:
            members.pop(number).close()
        settings = {"bootstrap.servers": servers, "group.id": name, "group.protocol": protocol, "enable.auto.commit": False}
        settings |= {"partition.assignment.strategy": assignor, "heartbeat.interval.ms": 100} if protocol == "classic" else {}
        members[number] = Consumer(settings | ({"group.instance.id": str(number)} if is_static else {}))
        members[number].subscribe(
            [name],
            on_assign=lambda _, given: owned[number].update(each.partition for each in given),
            on_revoke=lambda _, given: owned[number].difference_update(each.partition for each in given),
            on_lost=lambda _, given: lost.extend(given),
        )

    def is_shared() -> bool:
        return all(len(owned[number]) == 4 // len(members) for number in members)

    def poll_until(is_done: Callable[[], bool], step: int) -> None:
        deadline = time.monotonic() + DEADLINE_S
        while True:
            assert time.monotonic() < deadline, (step, owned)
            for member in members.values():
                message = member.poll(0.02)
                assert message is None, message.error()
                assert not owned[0] & owned[1] and not lost
            if is_done():
                return

    try:
        for step, protocol in enumerate(["classic"] * 2 + ["consumer"] * 2 + ["classic"] * 2):
            restart(step % 2, protocol)
            poll_until(is_shared, step)
            # The other member may still have to join again. Closing it meanwhile can hang librdkafka for good:
            # https://github.com/confluentinc/librdkafka/issues/4884
            poll_until(lambda: is_stable(servers, name), step)
            poll_until(is_shared, step)
            if step == 2:
                midway()
                for member in members.values():  # a member leaves only if it knows its coordinator when it is closed
                    committed_offsets(member, partitions)
            if step == 3:
                members[1].commit(offsets=[TopicPartition(name, min(owned[1]), 0)], asynchronous=False)
        assert 0 in [each.offset for each in members[0].committed(partitions, DEADLINE_S)]
    finally:
        for member in members.values():
            member.close()


@pytest.mark.parametrize("is_static", [True, pytest.param(False, marks=pytest.mark.full)])
@pytest.mark.parametrize("assignor", ["range", pytest.param("cooperative-sticky", marks=pytest.mark.full)])
def test_librdkafka_rolls_both_ways(servers: str, assignor: str, is_static: bool, request: pytest.FixtureRequest) -> None:
    name = f"roll-{assignor}-{is_static}"
    prepare(servers, name)
    is_refused = "apache" in request.node.name and assignor == "cooperative-sticky"
    with pytest.raises(AssertionError, match="group id does not exist") if is_refused else nullcontext():
        roll(servers, name, assignor, is_static)


@pytest.mark.full
def test_the_coordinator_is_killed_while_the_group_is_mixed() -> None:
    with start_cluster(3, kafka=True) as cluster:
        coordinator = prepare(cluster.kafka, "killed")
        with connect(coordinator) as raw:
            assert alter(raw, "killed", HEARTBEAT, "1500") == Code.NONE
        roll(cluster.kafka, "killed", "cooperative-sticky", False, lambda: cluster.faults.kill(coordinator.node_id))
        with Raw(next(at for at in cluster.kafka.split(",") if not at.endswith(f":{coordinator.port}"))) as raw:
            assert describe(raw, GROUP, "killed")[HEARTBEAT].value == "1500"


@pytest.mark.full
@pytest.mark.parametrize(
    ("assignor", "membership"), [("Range", "dynamic"), ("CooperativeSticky", "dynamic"), ("Range", "static")]
)
def test_java_copies_exactly_once_while_it_rolls_both_ways(servers: str, assignor: str, membership: str) -> None:
    why = kafka.missing() or (None if has_java_compiler() else "no java compiler")
    if why is not None:
        pytest.skip(why)
    name = f"java-{assignor}-{membership}"
    prepare(servers, name)
    prepare(servers, f"{name}-copy")
    found = said(*kafka.java(str(Path(__file__).parent / "languages/Rolling.java"), servers, name, assignor, membership))
    assert "[Classic, Classic, Consumer, Consumer, Consumer, Classic] overlaps=0 exactly-once=true" in found


def test_the_responses_to_a_cooperative_member(servers: str) -> None:
    name = "responses"
    member = {"group_id": name, "member_id": ""}
    with connect(prepare(servers, name)) as raw:

        def join(owned: Any, assignor: str = "sticky", **more: Any) -> Any:
            protocols = [{"name": assignor, "metadata": subscription(name, owned)}]
            times = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000}
            return raw.request("JoinGroup", 3, {**member, **times, "protocol_type": "consumer", "protocols": protocols, **more})

        def rejoin(owned: Any) -> Any:
            joined = join(owned)
            assert (joined.error_code, joined.leader, joined.protocol_name) == (Code.NONE, "", "sticky")
            member["generation_id"] = joined.generation_id
            assignment = reader("ConsumerProtocolAssignment", "data", 0)(raw.request("SyncGroup", 3, member).assignment[2:])
            return sorted(assignment.assigned_partitions[0].partitions)

        def commit(generation: int) -> Any:
            topics = [{"name": name, "partitions": [{"partition_index": 0, "committed_offset": 0}]}]
            response = raw.request("OffsetCommit", 7, {**member, "generation_id_or_member_epoch": generation, "topics": topics})
            return response.topics[0].partitions[0].error_code

        def listed() -> list[Any]:
            return [(g.group_type, g.group_state) for g in raw.request("ListGroups", 5, {}).groups if g.group_id == name]

        wait_for(lambda: knows_topic(raw, name), deadline_s=DEADLINE_S)
        member |= {"member_id": join([]).member_id, "generation_id": 1}
        everything = bytearray(2)
        shares = [{"topic": name, "partitions": [0, 1, 2, 3]}]
        writer("ConsumerProtocolAssignment", "data", 0)(everything, {"assigned_partitions": shares})
        raw.request("SyncGroup", 3, {**member, "assignments": [{**member, "assignment": bytes(everything)}]})
        assert consumer_heartbeat(raw, name, 0).assignment.topic_partitions == []
        assert listed() == [("consumer", "Reconciling")]
        described = raw.request("ConsumerGroupDescribe", 1, {"group_ids": [name]}).groups[0]
        assert sorted((each.member_type, each.member_epoch) for each in described.members) == [(0, 1), (1, 2)]
        assert raw.request("DescribeGroups", 6, {"groups": [name]}).groups[0].error_code == Code.GROUP_ID_NOT_FOUND
        assert (commit(1), commit(9)) == (Code.NONE, Code.ILLEGAL_GENERATION)
        assert join([], "other", member_id="").error_code == Code.INCONSISTENT_GROUP_PROTOCOL
        assert raw.request("Heartbeat", 3, member).error_code == Code.REBALANCE_IN_PROGRESS
        kept = rejoin([0, 1, 2, 3])
        assert (len(kept), member["generation_id"]) == (2, 1)
        assert (rejoin(kept), member["generation_id"]) == (kept, 2)
        assert raw.request("Heartbeat", 3, member).error_code == Code.NONE
        assert consumer_heartbeat(raw, name, -1).error_code == Code.NONE
        assert listed() == [("classic", "PreparingRebalance")]
        assert commit(2) == Code.NONE
        assert raw.request("Heartbeat", 3, member).error_code == Code.REBALANCE_IN_PROGRESS
        assert join(kept).leader == member["member_id"]
        left, deleted = raw.pipeline(("LeaveGroup", 1, member), ("DeleteGroups", 1, {"groups_names": [name]}))
        assert (left.error_code, deleted.results[0].error_code, listed()) == (Code.NONE, Code.NONE, [])


def test_a_group_exists_from_its_first_join_until_it_is_deleted(servers: str) -> None:
    with connect(prepare(servers, "pending")) as raw:
        join = {"group_id": "pending", "session_timeout_ms": 60_000, "protocol_type": "p", "protocols": [{"name": "a"}]}
        assert raw.request("JoinGroup", 5, join).error_code == Code.MEMBER_ID_REQUIRED
        assert raw.request("DescribeGroups", 5, {"groups": ["pending"]}).groups[0].group_state == "Empty"
        assert raw.request("DeleteGroups", 1, {"groups_names": ["pending"]}).results[0].error_code == Code.NONE
        assert raw.request("DescribeGroups", 5, {"groups": ["pending"]}).groups[0].group_state == "Dead"


def test_group_settings(servers: str) -> None:
    with connect(prepare(servers, "tuned")) as raw:
        listed = lambda: [
            each.resource_name for each in raw.request("ListConfigResources", 1, {"resource_types": [GROUP]}).config_resources
        ]
        default = describe(raw, GROUP, "tuned")[HEARTBEAT].value
        assert consumer_heartbeat(raw, "tuned", 0).heartbeat_interval_ms == int(default)
        assert alter(raw, "tuned", HEARTBEAT, "7000") == Code.NONE
        wait_for(lambda: consumer_heartbeat(raw, "tuned", 0).heartbeat_interval_ms == 7_000)
        entry = describe(raw, GROUP, "tuned")[HEARTBEAT]
        assert (entry.value, entry.config_source) == ("7000", 8)
        for name, value in ((HEARTBEAT, "1"), (HEARTBEAT, "x"), ("consumer.session.timeout.ms", "7000"), ("unknown", "1")):
            assert alter(raw, "tuned", name, value) == Code.INVALID_CONFIG
        assert alter(raw, "", HEARTBEAT, "7000") == Code.INVALID_REQUEST
        consumer_heartbeat(raw, "tuned", -1)
        assert raw.request("DeleteGroups", 1, {"groups_names": ["tuned"]}).results[0].error_code == Code.NONE
        assert listed() == ["tuned"]
        assert alter(raw, "tuned", HEARTBEAT, None) == Code.NONE
        wait_for(lambda: describe(raw, GROUP, "tuned")[HEARTBEAT].value == default)


def test_a_single_broker_reports_the_settings_in_effect() -> None:
    with start_cluster(1, kafka=True) as cluster, connect(prepare(cluster.kafka, "single")) as raw:
        broker = {name: each.value for name, each in describe(raw, BROKER, "1").items()}
        assert broker["default.replication.factor"] == broker["min.insync.replicas"] == "1"
        assert describe(raw, TOPIC, "single")["min.insync.replicas"].value == "1"
        assert broker["advertised.listeners"] == broker["listeners"] == f"PLAINTEXT://{cluster.kafka}"
        assert int(broker[f"group.{HEARTBEAT}"]) == consumer_heartbeat(raw, "single", 0).heartbeat_interval_ms
