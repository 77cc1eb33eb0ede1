"""The server: which versions it takes, what it says of others, where it sends clients, and how it holds them to quotas."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer

from loggos.protocols.kafka.codec import writer
from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.schema import messages
from tests.streams.kafka.raw import Raw
from tests.streams.kafka.running import cluster
from tests.streams.kafka.values import record
from tests.waiting import wait_for

pytestmark = pytest.mark.process

# What clients need, by docs/reference/kafka.md: the least versions of each API that are reported.
SERVED = {
    "Produce": (0, 13),
    "Fetch": (4, 16),
    "ListOffsets": (1, 9),
    "Metadata": (0, 12),
    "OffsetCommit": (2, 9),
    "OffsetFetch": (1, 9),
    "FindCoordinator": (0, 6),
    "JoinGroup": (0, 9),
    "Heartbeat": (0, 4),
    "LeaveGroup": (0, 5),
    "SyncGroup": (0, 5),
    "DescribeGroups": (0, 6),
    "ListGroups": (0, 5),
    "SaslHandshake": (0, 1),
    "SaslAuthenticate": (0, 2),
    "ApiVersions": (0, 4),
    "CreateTopics": (2, 7),
    "DeleteTopics": (1, 6),
    "InitProducerId": (0, 5),
    "OffsetForLeaderEpoch": (2, 4),
    "AddPartitionsToTxn": (0, 3),
    "AddOffsetsToTxn": (0, 4),
    "EndTxn": (0, 5),
    "TxnOffsetCommit": (0, 5),
    "DescribeAcls": (1, 3),
    "CreateAcls": (1, 3),
    "DeleteAcls": (1, 3),
    "DescribeConfigs": (1, 4),
    "AlterConfigs": (0, 2),
    "IncrementalAlterConfigs": (0, 1),
    "DescribeLogDirs": (1, 4),
    "CreatePartitions": (0, 3),
    "DeleteGroups": (0, 2),
    "OffsetDelete": (0, 0),
    "ElectLeaders": (0, 2),
    "AlterPartitionReassignments": (0, 1),
    "ListPartitionReassignments": (0, 0),
    "DescribeClientQuotas": (0, 1),
    "AlterClientQuotas": (0, 1),
    "DescribeUserScramCredentials": (0, 0),
    "AlterUserScramCredentials": (0, 0),
    "DescribeQuorum": (0, 2),
    "DescribeCluster": (0, 2),
    "ListConfigResources": (0, 1),
    "DescribeTopicPartitions": (0, 0),
}


SLOW = ("Fetch", "JoinGroup", "SyncGroup", "Produce")  # or, with acks=0, never


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("cluster")


@pytest.fixture(scope="module")
def node(folder: Path) -> Iterator[str]:
    with cluster(folder, 1) as nodes:
        yield nodes[0]["kafka"]


@pytest.fixture
def raw(node: str) -> Iterator[Raw]:
    with Raw(node) as raw:
        yield raw


def test_all_that_clients_need_is_offered(raw: Raw) -> None:
    answer = raw.request("ApiVersions", 4, {"client_software_name": "test", "client_software_version": "1"})
    offered = {each.api_key: (each.min_version, each.max_version) for each in answer.api_keys}
    for name, (first, last) in SERVED.items():
        least, most = offered[messages()[name, "request"].key]
        assert least <= first and most >= last, name


def test_a_newer_question_for_versions_is_answered_in_the_oldest(raw: Raw) -> None:
    """KIP-511: so clients that are ahead learn what they may ask."""
    raw.send(18, 99, b"\0\x05test\x021\0")
    assert raw.receive() == b"\0\x23" + b"\0\0\0\1" + b"\0\x12\0\0\0\x04"


@pytest.mark.parametrize("key, version", [(0, 2), (0, 99), (1, 3), (999, 0)])
def test_an_unsupported_api_or_version_closes_the_connection(raw: Raw, key: int, version: int) -> None:
    raw.send(key, version, bytes(20))
    assert raw.receive() is None


def test_whatever_is_asked_is_answered_and_fails_nothing(node: str, folder: Path) -> None:
    """Each API and version, with a request without content and with random ones. Some of them may take their time to answer."""
    with Raw(node) as first:
        offered = first.request("ApiVersions", 0, {}).api_keys
    requests = {message.key: message for message in messages().values() if message.kind == "request"}
    draw = random.Random(1)
    for each in offered:
        request = requests[each.api_key]
        for version in range(max(each.min_version, request.versions[0]), each.max_version + 1):
            bodies = [bytearray() for _ in range(4)]
            for body in bodies[1:]:
                body += b"\0" * (version >= request.flexible_from)
                writer(request.name, "request", version)(body, record(request.fields, version, draw))
            for body in bodies:
                with Raw(node) as raw:
                    raw.send(each.api_key, version, bytes(body))
                    if request.name not in SLOW:
                        assert raw.receive() is not None or not body, (request.name, version)
    with Raw(node) as last:
        assert last.request("Metadata", 12, {"topics": None}).brokers
    log = next(folder.glob("**/node.log")).read_text()
    assert "process ended" not in log and "failed" not in log


def test_clients_come_back_the_way_they_came(raw: Raw, node: str) -> None:
    """All brokers share this machine: so it is reached where it was reached."""
    host, _, port = node.rpartition(":")
    found = raw.request("Metadata", 12, {"topics": []}).brokers
    assert [(broker.host, broker.port) for broker in found] == [(host, int(port))]


def test_clients_are_given_the_host_that_is_advertised(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, "--advertise", "kafka.example") as nodes:
        port = nodes[0]["kafka"].rpartition(":")[2]
        with Raw(f"127.0.0.1:{port}") as raw:
            for name, version in (("Metadata", 12), ("DescribeCluster", 1)):
                found = raw.request(name, version, {}).brokers
                assert [(broker.host, broker.port) for broker in found] == [("kafka.example", int(port))]


def quota(entity: dict[str, str | None], **limits: float) -> dict[str, Any]:
    named = [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()]
    return {"entries": [{"entity": named, "ops": [{"key": key, "value": value} for key, value in limits.items()]}]}


def test_a_producer_above_its_quota_is_slowed_down_and_loses_nothing(raw: Raw, node: str) -> None:
    answer = raw.request("AlterClientQuotas", 1, quota({"client-id": "slow"}, producer_byte_rate=20_000))
    assert answer.entries[0].error_code == Code.NONE
    waits: list[float] = []
    settings = {"client.id": "slow", "throttle_cb": lambda event: waits.append(event.throttle_time), "linger.ms": 0}
    producer = Producer({"bootstrap.servers": node, **settings})
    written: list[Any] = []

    def produce() -> bool:
        producer.produce("quota", bytes(25_000), on_delivery=lambda error, message: written.append(error))
        producer.flush(60)
        return bool(waits)

    wait_for(produce, "the producer is asked to wait")
    assert sum(waits) > 0 and set(written) == {None}


def test_quotas_are_described_as_they_were_configured(raw: Raw) -> None:
    raw.request(
        "AlterClientQuotas", 1, quota({"user": "ann", "client-id": None}, consumer_byte_rate=1000, request_percentage=12.5)
    )
    wanted = {"components": [{"entity_type": "user", "match_type": 0, "match": "ann"}]}
    found = raw.request("DescribeClientQuotas", 1, wanted).entries
    assert [(part.entity_type, part.entity_name) for part in found[0].entity] == [("client-id", None), ("user", "ann")]
    assert {each.key: each.value for each in found[0].values} == {"consumer_byte_rate": 1000.0, "request_percentage": 12.5}
    assert not raw.request("DescribeClientQuotas", 1, {**wanted, "strict": True}).entries


@pytest.mark.parametrize(
    "wrong",
    [
        quota({"planet": "mars"}, producer_byte_rate=1),
        quota({"user": ""}, producer_byte_rate=1),
        quota({"user": "ann"}, producer_byte_rate=0),
        quota({"user": "ann"}, producer_byte_rate=1.5),
        quota({"user": "ann"}, connection_creation_rate=1),
        quota({"ip": "127.0.0.1"}, producer_byte_rate=1),
        quota({"ip": "127.0.0.1", "user": "ann"}, connection_creation_rate=1),
        quota({}, producer_byte_rate=1),
    ],
)
def test_quotas_that_cannot_be_are_refused(raw: Raw, wrong: dict[str, Any]) -> None:
    answer = raw.request("AlterClientQuotas", 1, wrong).entries[0]
    assert answer.error_code == Code.INVALID_REQUEST and answer.error_message
