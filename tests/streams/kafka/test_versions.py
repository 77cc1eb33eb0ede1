"""The request versions that clients send without asking the broker, and the log line for a request that is refused."""

from __future__ import annotations

import struct

import pytest
from kafka.protocol.broker_version_data import BROKER_API_VERSIONS

from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.schema import requests
from loggos.streams.kafka.acls import PatternType
from tests.own_logs import own_records
from tests.streams.kafka.secured_broker import HOST, framed, secured_broker
from tests.streams.kafka.test_acls import acl, acl_filter
from tests.streams.log.test_batch_validation import batch

NEWEST_IN_KAFKA_PYTHON = {"Fetch": 12, "OffsetCommit": 8, "OffsetFetch": 8}  # whatever its api_version allows


@pytest.fixture
def broker():
    with secured_broker() as broker:
        yield broker


@pytest.fixture
def admin(broker):
    return broker.client(roles=("admin",))


def create(admin, version, **fields):
    topic = {"name": "t", "num_partitions": 1, "replication_factor": 1, "configs": [{"name": "retention.ms", "value": "7"}]}
    return admin.request("CreateTopics", version, {"topics": [topic], **fields}).topics[0]


def test_kafka_python_may_be_pinned_to_any_release_with_record_format_2(admin):
    for api in admin.request("ApiVersions", 0, {}).api_keys:
        name = requests()[api.api_key].name
        for release, versions in BROKER_API_VERSIONS.items():
            if (0, 11) <= release <= (4, 3) and api.api_key in versions:
                newest = versions[api.api_key][1]
                assert api.min_version <= min(newest, NEWEST_IN_KAFKA_PYTHON.get(name, newest)) <= api.max_version, (
                    name,
                    release,
                )


@pytest.mark.parametrize("version", [0, 1])
def test_topics_are_created_and_deleted(broker, admin, version):
    assert create(broker.client(), version).error_code == Code.TOPIC_AUTHORIZATION_FAILED
    assert create(admin, 1, validate_only=True).error_code == Code.NONE
    assert [create(admin, version).error_code for _ in range(2)] == [Code.NONE, Code.TOPIC_ALREADY_EXISTS]
    deletions = [each.request("DeleteTopics", 0, {"topic_names": ["t"]}).responses[0] for each in (broker.client(), admin)]
    assert [each.error_code for each in deletions] == [Code.TOPIC_AUTHORIZATION_FAILED, Code.NONE]
    assert broker.broker.topics.named("t") is None


def test_describe_configs_0_marks_the_defaults(admin):
    create(admin, 7)
    resource = {"resource_type": 2, "resource_name": "t", "configuration_keys": ["retention.ms", "cleanup.policy"]}
    configs = admin.request("DescribeConfigs", 0, {"resources": [resource]}).results[0].configs
    assert {each.name: each.is_default for each in configs} == {"retention.ms": False, "cleanup.policy": True}


def test_acls_of_version_0_are_literal(admin):
    admin.request("CreateAcls", 0, {"creations": [acl("literal")]})
    admin.request("CreateAcls", 1, {"creations": [acl("prefix", resource_pattern_type=PatternType.PREFIXED)]})
    assert [each.resource_name for each in admin.request("DescribeAcls", 0, acl_filter()).resources] == ["literal"]
    admin.request("DeleteAcls", 0, {"filters": [acl_filter()]})
    assert [each.resource_name for each in admin.request("DescribeAcls", 1, acl_filter()).resources] == ["prefix"]


@pytest.fixture
def one_record(broker, admin):
    broker.add_topic("t")
    admin.request("Produce", 7, {"acks": -1, "topic_data": [{"name": "t", "partition_data": [{"records": batch()}]}]})


@pytest.mark.parametrize("version", [0, 5])
def test_log_directories_have_their_sizes(admin, one_record, version):
    (directory,) = admin.request("DescribeLogDirs", version, {"topics": None}).results
    assert directory.topics[0].partitions[0].partition_size == len(batch())


@pytest.mark.parametrize("version", [0, 1])
def test_the_end_of_an_epoch_is_found(admin, one_record, version):
    asked = {"topics": [{"topic": "t", "partitions": [{"leader_epoch": 1}]}]}
    assert admin.request("OffsetForLeaderEpoch", version, asked).topics[0].partitions[0].end_offset == 1


@pytest.mark.parametrize("version, timestamp, offset", [(10, -1, 1), (11, -2, 0), (11, -6, -1)])
def test_offsets_are_listed(admin, one_record, version, timestamp, offset):
    asked = {"topics": [{"name": "t", "partitions": [{"timestamp": timestamp}]}]}
    (found,) = admin.request("ListOffsets", version, asked).topics[0].partitions
    assert (found.error_code, found.offset) == (Code.NONE, offset)


def test_transactions_are_filtered_by_duration_and_pattern(broker, admin):
    def listed(client, version, **filters):
        return sorted(each.transactional_id for each in client.request("ListTransactions", version, filters).transaction_states)

    for name in ("a", "ab"):
        admin.request("InitProducerId", 2, {"transactional_id": name, "transaction_timeout_ms": 60_000})
    assert listed(admin, 1) == listed(admin, 1, duration_filter=0) == listed(admin, 2, transactional_id_pattern="") == ["a", "ab"]
    assert listed(admin, 1, duration_filter=1 << 60) == []
    assert listed(admin, 2, transactional_id_pattern="[a-z]") == ["a"]
    stranger = broker.client()
    assert listed(stranger, 2, transactional_id_pattern=".*") == []
    assert (
        stranger.request("ListTransactions", 2, {"transactional_id_pattern": "("}).error_code == Code.INVALID_REGULAR_EXPRESSION
    )


def header(key, version):
    return struct.pack(">hhih", key, version, 1, 4) + b"shop"


def assert_one_refusal(caplog, api, version, why):
    (fields,) = [each.args for each in own_records(caplog) if each.msg.endswith("refused")]
    assert fields.items() >= {"api": api, "version": version, "client_id": "shop", "client": HOST}.items()
    assert why in fields["why"]


@pytest.mark.parametrize(
    "key, version, api, why", [(0, 2, "Produce", "3 to 13"), (999, 0, 999, "not supported"), (19, 2, "CreateTopics", "decoded")]
)
def test_a_repeated_refusal_is_logged_once(broker, caplog, key, version, api, why):
    for _ in range(3):
        assert broker.client().exchange(framed(header(key, version))) is None
    assert_one_refusal(caplog, api, version, why)


def test_an_oversized_request_is_logged(admin, caplog):
    assert admin.exchange(struct.pack(">i", 1 << 30) + header(0, 7)) is None
    assert_one_refusal(caplog, "Produce", 7, "the limit is")


def test_a_request_before_signing_in_is_logged(broker, caplog):
    assert broker.connect().exchange(framed(header(3, 1))) is None
    assert_one_refusal(caplog, "Metadata", 1, "did not sign in")
