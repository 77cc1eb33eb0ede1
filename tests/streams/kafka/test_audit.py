"""Every administrative change through Kafka's protocol is in the audit log, and nothing else is."""

from __future__ import annotations

import logging

import pytest

from loggos.protocols.kafka.errors import Code
from loggos.security.grants import Operation
from loggos.streams.kafka.secure_server import secure_apis
from tests.streams.kafka.secured_broker import HOST, secured_broker
from tests.streams.kafka.test_authorization import (
    BEFORE_SIGN_IN,
    CASES,
    EVERYTHING,
    FILTERED,
    INDEXED,
    TOPIC,
    TOPIC_ID,
    add_topic_t,
    error_codes,
    produce,
)

VERSIONS = {api.name: api.versions[-1] for api in secure_apis()}
NEW_TOPIC = {"name": "new", "num_partitions": 1, "replication_factor": 1}
QUOTA = {"entity": [{"entity_type": "user", "entity_name": None}], "ops": [{"key": "producer_byte_rate", "value": 5.0}]}


def settings(resource_type, name, setting):
    return {"resources": [{"resource_type": resource_type, "resource_name": name, "configs": [{"name": setting, "value": "7"}]}]}


# For each API: a request that changes something, and its audit line.
CHANGES = {
    "CreateTopics": ({"topics": [NEW_TOPIC]}, {"action": "create topic", "topic": "new"}),
    "Metadata": ({"topics": [{"name": "new"}]}, {"action": "create topic automatically", "topic": "new"}),
    "CreatePartitions": (CASES["CreatePartitions"][0], {"action": "add partitions", "topic": "t", "partitions": 2}),
    "DeleteTopics": ({"topics": [{"name": None, "topic_id": TOPIC_ID}]}, {"action": "delete topic", "topic": "t"}),
    "AlterConfigs": (settings(2, "t", "retention.ms"), {"action": "change settings", "topic": "t", "set": "retention.ms=7"}),
    "IncrementalAlterConfigs": (
        settings(4, "", "min.insync.replicas"),
        {"action": "change settings", "broker": "all", "set": "min.insync.replicas=7"},
    ),
    "AlterClientQuotas": (
        {"entries": [QUOTA]},
        {"action": "change quota", "entity": "user=<default>", "limits": "producer_byte_rate=5.0"},
    ),
    "AlterPartitionReassignments": (
        {"topics": [{"name": "t", "partitions": [{"partition_index": 0, "replicas": [1]}]}]},
        {"action": "reassign partition", "topic": "t", "partition": 0, "replicas": [1]},
    ),
    "DeleteRecords": (
        {"topics": [{"name": "t", "partitions": [{"partition_index": 0, "offset": -1}]}]},
        {"action": "delete records", "topic": "t", "partition": 0, "before": 1},
    ),
    "DeleteGroups": ({"groups_names": ["g"]}, {"action": "delete group", "group": "g"}),
    "OffsetDelete": ({"group_id": "g", "topics": INDEXED}, {"action": "delete offsets", "group": "g", "count": 1}),
}
# An election needs several brokers (tests/security/test_several_nodes.py), and test_acls.py has the others.
TESTED_ELSEWHERE = {"ElectLeaders", "CreateAcls", "DeleteAcls", "AlterUserScramCredentials"}


@pytest.fixture
def broker(caplog):
    """A broker with one record in topic t, and an offset of group g."""
    caplog.set_level(logging.INFO, "loggos")
    with secured_broker() as broker:
        broker.call(add_topic_t, broker)
        client = broker.client(*EVERYTHING)
        assert not error_codes(client.request("Produce", 9, produce("t")))
        assert not error_codes(client.request("OffsetCommit", 8, {"group_id": "g", "topics": INDEXED}))
        yield broker


def audited(caplog):
    return [record.args for record in caplog.records if record.msg == "audit administration"]


def test_every_api_that_needs_an_administrative_right_is_tested():
    administrative = {Operation.CREATE, Operation.DELETE, Operation.ALTER, Operation.ALTER_CONFIGS}
    changing = {api for api, (_, rights) in CASES.items() if any(operation in administrative for operation, _ in rights)}
    assert changing | {"Metadata"} == {*CHANGES, *TESTED_ELSEWHERE}


@pytest.mark.parametrize("api", CHANGES)
def test_a_change_is_audited_with_its_user(broker, caplog, api):
    message, line = CHANGES[api]
    client = broker.client(roles=("admin",))
    assert not error_codes(client.request(api, VERSIONS[api], message))
    assert audited(caplog) == [line | {"user": "user2", "protocol": "kafka", "client": HOST}]


@pytest.mark.parametrize("api", ["DeleteTopics", "AlterConfigs", "DeleteRecords"])
def test_a_change_with_an_unknown_outcome_is_audited_too(broker, caplog, api):
    message, line = CHANGES[api]
    client = broker.client(*EVERYTHING)
    broker.log.has_quorum = False
    assert error_codes(client.request(api, VERSIONS[api], message)) == {Code.REQUEST_TIMED_OUT}
    assert audited(caplog) == [line | {"outcome": "unknown", "user": "user2", "protocol": "kafka", "client": HOST}]


def test_requests_that_change_nothing_are_not_audited(broker, caplog):
    client = broker.client(*EVERYTHING, denied=[(Operation.ALTER, TOPIC, "t")])
    for api in ("CreateTopics", "AlterConfigs", "AlterClientQuotas"):
        assert not error_codes(client.request(api, VERSIONS[api], CHANGES[api][0] | {"validate_only": True}))
    assert not error_codes(client.request("DeleteRecords", 2, {"topics": INDEXED}))
    assert not error_codes(client.request("ElectLeaders", 2, {"topic_partitions": None}))
    assert error_codes(client.request("CreateTopics", 7, {"topics": [NEW_TOPIC | {"name": "t"}]})) == {Code.TOPIC_ALREADY_EXISTS}
    assert error_codes(client.request("CreatePartitions", 3, CHANGES["CreatePartitions"][0])) == {Code.TOPIC_AUTHORIZATION_FAILED}
    for api in sorted(VERSIONS.keys() - {*CHANGES, *TESTED_ELSEWHERE, *BEFORE_SIGN_IN, *FILTERED}):
        client.request(api, VERSIONS[api], CASES[api][0])
    assert audited(caplog) == []
