"""Every Kafka API needs the rights that it needs in Apache Kafka, and reveals nothing about what the client may not describe."""

from __future__ import annotations

import logging
import random
import struct

import msgspec
import pytest
from crc32c import crc32c

from loggos.protocols.kafka.errors import Code
from loggos.security.grants import CLUSTER_NAME, Grant, Operation, Principal, ResourceType
from loggos.security.indexed_rights import IndexedRights
from loggos.security.state_machine import ChangeGrants
from loggos.streams.groups.consumers.group import ConsumerGroup
from loggos.streams.groups.consumers.patterns import PatternCache
from loggos.streams.kafka import sasl
from loggos.streams.kafka.apis import Api
from loggos.streams.kafka.authorization import RULES
from loggos.streams.kafka.callers import AUDITED_DENIALS_MAX
from loggos.streams.kafka.secure_server import secure_apis
from loggos.streams.log.batch_header import HEADER, TRANSACTIONAL
from loggos.streams.metrics import METRICS, BrokerMetrics
from loggos.streams.state_machine import STREAMS
from loggos.streams.topics.commands import CreateTopic
from tests.own_logs import own_records
from tests.streams.groups.test_conversion_seeds import subscription
from tests.streams.kafka.secured_broker import encode, framed, grant, secured_broker

TOPIC, GROUP, CLUSTER, TXN = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER, ResourceType.TRANSACTIONAL_ID
READ, WRITE, CREATE, DELETE, ALTER = Operation.READ, Operation.WRITE, Operation.CREATE, Operation.DELETE, Operation.ALTER
DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS = Operation.DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS
DENIED = {
    TOPIC: Code.TOPIC_AUTHORIZATION_FAILED,
    GROUP: Code.GROUP_AUTHORIZATION_FAILED,
    CLUSTER: Code.CLUSTER_AUTHORIZATION_FAILED,
    TXN: Code.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}
NAMES = {TOPIC: "t", GROUP: "g", CLUSTER: CLUSTER_NAME, TXN: "x"}
EVERYTHING = [(Operation.ALL, resource, "*") for resource in NAMES]
TOPIC_ID = bytes(15) + b"t"
VERSIONS = {api.name: api.versions for api in secure_apis()}


def batch(producer=-1, epoch=-1, flags=0, sequence=0):
    """A batch of one record with the value "v"."""
    record = bytes([14, 0, 0, 0, 1, 2]) + b"v\0"
    checked = HEADER.pack(0, 0, 0, 2, 0, flags, 0, 1, 1, producer, epoch, sequence if producer >= 0 else -1, 1)[21:] + record
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def produce(*topics, records=None, **more):
    data = [{"index": 0, "records": records or batch()}]
    return {"acks": -1, "topic_data": [{"name": name, "topic_id": TOPIC_ID, "partition_data": data} for name in topics], **more}


def fetch(*topics, topic_id=TOPIC_ID):
    partitions = [{"partition": 0, "partition_max_bytes": 1 << 20}]
    return {"topics": [{"topic": name, "topic_id": topic_id, "partitions": partitions} for name in topics]}


INDEXED = [{"name": "t", "partitions": [{"partition_index": 0}]}]
LISTED = [{"name": "t", "partition_indexes": [0]}]
NUMBERED = [{"name": "t", "topic": "t", "partitions": [0]}]
MEMBER = {"group_id": "g", "member_id": "m"}
RESOURCES = {"resources": [{"resource_type": kind, "resource_name": name} for kind, name in ((2, "t"), (4, ""), (32, "g"))]}
ACL_FILTER = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
ACL = {"resource_type": 2, "resource_name": "t", "principal": "User:a", "host": "*", "operation": 3, "permission_type": 3}
UPSERTION = {"name": "a", "mechanism": 1, "iterations": 4096, "salt": b"s", "salted_password": bytes(32)}
OLD_ADD = {"v3_and_below_transactional_id": "x", "v3_and_below_topics": NUMBERED}

# For each API: a request, and the rights that it needs on the resources of NAMES.
CASES = {
    "Produce": (produce("t", transactional_id="x"), [(WRITE, TOPIC), (WRITE, TXN)]),
    "Fetch": (fetch("t"), [(READ, TOPIC)]),
    "ListOffsets": ({"topics": INDEXED}, [(DESCRIBE, TOPIC)]),
    "OffsetForLeaderEpoch": ({"topics": [{"topic": "t", "partitions": [{"partition": 0}]}]}, [(DESCRIBE, TOPIC)]),
    "DeleteRecords": ({"topics": INDEXED}, [(DELETE, TOPIC)]),
    "DescribeProducers": ({"topics": LISTED}, [(READ, TOPIC)]),
    "Metadata": ({"topics": [{"name": "t"}]}, [(DESCRIBE, TOPIC)]),
    "DescribeTopicPartitions": ({"topics": [{"name": "t"}]}, [(DESCRIBE, TOPIC)]),
    "CreateTopics": ({"topics": [{"name": "t", "num_partitions": 1, "replication_factor": 1}]}, [(CREATE, TOPIC)]),
    "CreatePartitions": ({"topics": [{"name": "t", "count": 2, "assignments": None}]}, [(ALTER, TOPIC)]),
    "DeleteTopics": ({"topics": [{"name": "t"}], "topic_names": ["t"]}, [(DELETE, TOPIC)]),
    "DescribeConfigs": (RESOURCES, [(DESCRIBE_CONFIGS, TOPIC), (DESCRIBE_CONFIGS, CLUSTER), (DESCRIBE_CONFIGS, GROUP)]),
    "AlterConfigs": (RESOURCES, [(ALTER_CONFIGS, TOPIC), (ALTER_CONFIGS, CLUSTER), (ALTER_CONFIGS, GROUP)]),
    "IncrementalAlterConfigs": (RESOURCES, [(ALTER_CONFIGS, TOPIC), (ALTER_CONFIGS, CLUSTER), (ALTER_CONFIGS, GROUP)]),
    "ListConfigResources": ({}, [(DESCRIBE_CONFIGS, CLUSTER)]),
    "FindCoordinator": ({"key": "g", "coordinator_keys": ["g"]}, [(DESCRIBE, GROUP)]),
    "JoinGroup": (MEMBER, [(READ, GROUP)]),
    "SyncGroup": (MEMBER, [(READ, GROUP)]),
    "Heartbeat": (MEMBER, [(READ, GROUP)]),
    "LeaveGroup": (MEMBER, [(READ, GROUP)]),
    "ConsumerGroupHeartbeat": (MEMBER | {"subscribed_topic_names": ["t"]}, [(READ, GROUP), (DESCRIBE, TOPIC)]),
    "OffsetCommit": ({"group_id": "g", "topics": INDEXED}, [(READ, GROUP), (READ, TOPIC)]),
    "OffsetFetch": (
        {"group_id": "g", "topics": LISTED, "groups": [{"group_id": "g", "topics": LISTED}]},
        [(DESCRIBE, GROUP), (DESCRIBE, TOPIC)],
    ),
    "OffsetDelete": ({"group_id": "g", "topics": INDEXED}, [(DELETE, GROUP), (READ, TOPIC)]),
    "DescribeGroups": ({"groups": ["g"]}, [(DESCRIBE, GROUP)]),
    "ConsumerGroupDescribe": ({"group_ids": ["g"]}, [(DESCRIBE, GROUP)]),
    "DeleteGroups": ({"groups_names": ["g"]}, [(DELETE, GROUP)]),
    "InitProducerId": ({"transactional_id": "x", "transaction_timeout_ms": 60_000}, [(WRITE, TXN)]),
    "AddPartitionsToTxn": (OLD_ADD, [(WRITE, TXN), (WRITE, TOPIC)]),
    "AddOffsetsToTxn": ({"transactional_id": "x", "group_id": "g"}, [(WRITE, TXN), (READ, GROUP)]),
    "TxnOffsetCommit": (
        {"transactional_id": "x", "group_id": "g", "topics": INDEXED},
        [(WRITE, TXN), (READ, GROUP), (READ, TOPIC)],
    ),
    "EndTxn": ({"transactional_id": "x"}, [(WRITE, TXN)]),
    "DescribeTransactions": ({"transactional_ids": ["x"]}, [(DESCRIBE, TXN)]),
    "DescribeQuorum": ({}, [(DESCRIBE, CLUSTER)]),
    "DescribeLogDirs": ({"topics": None}, [(DESCRIBE, CLUSTER)]),
    "ListPartitionReassignments": ({}, [(DESCRIBE, CLUSTER)]),
    "AlterPartitionReassignments": ({"topics": INDEXED}, [(ALTER, CLUSTER)]),
    "ElectLeaders": ({"topic_partitions": NUMBERED}, [(ALTER, CLUSTER)]),
    "DescribeClientQuotas": ({}, [(DESCRIBE_CONFIGS, CLUSTER)]),
    "AlterClientQuotas": ({"entries": [{"entity": [{"entity_type": "user", "entity_name": "a"}]}]}, [(ALTER_CONFIGS, CLUSTER)]),
    "DescribeAcls": (ACL_FILTER, [(DESCRIBE, CLUSTER)]),
    "CreateAcls": ({"creations": [ACL]}, [(ALTER, CLUSTER)]),
    "DeleteAcls": ({"filters": [ACL_FILTER | {"principal_filter": "User:a"}]}, [(ALTER, CLUSTER)]),
    "DescribeUserScramCredentials": ({"users": None}, [(DESCRIBE, CLUSTER)]),
    "AlterUserScramCredentials": ({"upsertions": [UPSERTION]}, [(ALTER, CLUSTER)]),
}
FILTERED = {"ListGroups", "ListTransactions", "DescribeCluster"}  # never refused; tests below check what they hide
BEFORE_SIGN_IN = {"ApiVersions", "SaslHandshake", "SaslAuthenticate"}
# Rights on the cluster that stand in for those on topics.
ON_CLUSTER = {"CreateTopics": CREATE, "DeleteTopics": DELETE, "OffsetForLeaderEpoch": Operation.CLUSTER_ACTION}


def add_topic_t(broker):
    outcome = broker.log.apply(STREAMS, CreateTopic(TOPIC_ID, "t", ((1,),)).encoded())
    assert outcome.is_done, outcome.reason


@pytest.fixture
def broker():
    with secured_broker() as broker:
        broker.call(add_topic_t, broker)
        yield broker


def error_codes(value):
    """All error codes other than NONE anywhere in a response."""
    if isinstance(value, list | tuple):
        return {code for item in value for code in error_codes(item)}
    fields = msgspec.structs.asdict(value) if isinstance(value, msgspec.Struct) else {}
    own = {Code(code) for name, code in fields.items() if name.endswith("error_code") and code}
    return own | error_codes(list(fields.values())) if fields else set()


def test_every_api_has_a_rule_and_a_test():
    assert {*VERSIONS, "ApiVersions"} == set(RULES) == {*CASES, *FILTERED, *BEFORE_SIGN_IN}
    assert {name for name, rule in RULES.items() if not rule} == BEFORE_SIGN_IN


def test_an_api_without_a_rule_is_refused_even_to_an_administrator():
    calls = []
    with secured_broker(apis=[*sasl.APIS, Api("UpdateFeatures", range(1), lambda *asked: calls.append(asked) or {})]) as broker:
        assert broker.client(roles=("admin",)).request("UpdateFeatures", 0, {}) is None
        assert not calls and broker.access.denials == 1


@pytest.mark.parametrize("api", CASES)
def test_each_right_is_necessary_and_together_they_suffice(broker, api):
    message, rights = CASES[api]
    needs = dict.fromkeys(VERSIONS[api], rights)
    if api == "AddPartitionsToTxn":
        needs |= {version: [(Operation.CLUSTER_ACTION, CLUSTER)] for version in (4, 5)}
    shortcut = [(ON_CLUSTER[api], CLUSTER, CLUSTER_NAME)] if api in ON_CLUSTER else []
    for right in dict.fromkeys([right for each in needs.values() for right in each]):
        client = broker.client(*EVERYTHING, denied=[(*right, NAMES[right[1]]), *shortcut])
        for version in [version for version in needs if right in needs[version]]:
            before = broker.log.index, broker.access.denials
            response = client.request(api, version, message)
            if api == "DescribeLogDirs" and version < 3:  # these versions have no error code
                assert not response.results
            else:
                assert error_codes(response) & set(DENIED.values()) == {DENIED[right[1]]}, (version, right)
            assert broker.log.index == before[0] and broker.access.denials > before[1], (version, right)
    assert broker.broker.partitions[TOPIC_ID, 0].log.end == 0
    for version, needed in needs.items():
        client = broker.client(*[(operation, resource, NAMES[resource]) for operation, resource in needed])
        assert not error_codes(client.request(api, version, message)) & set(DENIED.values()), version
    for right in shortcut:
        assert not error_codes(broker.client(right).request(api, VERSIONS[api][-1], message)) & set(DENIED.values())


def test_a_client_that_has_not_signed_in_can_use_no_api(broker):
    for api in sorted(set(VERSIONS) - BEFORE_SIGN_IN):
        assert broker.connect().request(api, VERSIONS[api][-1], CASES.get(api, [{}])[0]) is None, api


def test_a_refusal_does_not_reveal_whether_the_topic_exists(broker):
    with secured_broker() as empty:
        clients = [each.client(*EVERYTHING[1:], denied=[(Operation.ALL, CLUSTER, CLUSTER_NAME)]) for each in (broker, empty)]
        for api, (message, rights) in CASES.items():
            for version in VERSIONS[api] if any(resource is TOPIC for _, resource in rights) else ():
                if not (api in ("Produce", "Fetch") and version >= 13):  # as in Kafka, a topic's id is no secret
                    first, second = [client.exchange(encode(api, version, message)) for client in clients]
                    assert first == second, (api, version)
        assert not empty.broker.topics.topics


# --- records --------------------------------------------------------------------------------------------------------------------


def test_the_allowed_topics_of_a_request_are_served(broker):
    broker.add_topic("hidden")
    client = broker.client((WRITE, TOPIC, "t"), (READ, TOPIC, "t"))
    produced = client.request("Produce", 9, produce("hidden", "t")).responses
    assert {each.name: error_codes(each) for each in produced} == {"t": set(), "hidden": {DENIED[TOPIC]}}
    fetched = client.request("Fetch", 12, fetch("hidden", "t")).responses
    assert {each.topic: (error_codes(each), len(each.partitions[0].records)) for each in fetched} == {
        "t": (set(), len(batch())),
        "hidden": ({DENIED[TOPIC]}, 0),
    }


def test_a_denied_produce_without_acks_closes_the_connection(broker):
    assert broker.client().request("Produce", 9, produce("t", acks=0)) is None
    assert broker.broker.partitions[TOPIC_ID, 0].log.end == 0


@pytest.mark.parametrize("rights, codes", [([], {DENIED[TOPIC]}), ([(READ, TOPIC, "t")], set())])
def test_a_topic_id_that_the_broker_learns_during_a_fetch_is_checked(rights, codes):
    with secured_broker() as broker:
        client = broker.client(*rights)
        assert error_codes(client.request("Fetch", 16, fetch("t"))) == {Code.UNKNOWN_TOPIC_ID}
        broker.log.on_barrier = lambda: broker.broker.topics.named("t") or add_topic_t(broker)
        assert error_codes(client.request("Fetch", 16, fetch("t"))) == codes


def test_no_fetch_session_can_carry_a_topic_past_the_check(broker):
    client = broker.client((READ, TOPIC, "t"))
    assert client.request("Fetch", 12, fetch("t") | {"session_epoch": 0}).session_id == 0
    assert client.request("Fetch", 12, {"session_id": 1, "session_epoch": 1}).error_code == Code.FETCH_SESSION_ID_NOT_FOUND


# --- transactions: CVE-2018-17196 -----------------------------------------------------------------------------------------------


def begin(client, name):
    """Start a transaction on topic t, and return a batch for it."""
    found = client.request("InitProducerId", 4, {"transactional_id": name, "transaction_timeout_ms": 60_000})
    records = batch(found.producer_id, found.producer_epoch, TRANSACTIONAL)
    assert not error_codes(client.request("Produce", 12, produce("t", records=records, transactional_id=name)))
    return batch(found.producer_id, found.producer_epoch, TRANSACTIONAL, sequence=1)


@pytest.mark.parametrize("version", [9, 12])
def test_nobody_writes_into_the_transaction_of_an_id_without_the_right_to_it(broker, version):
    owner = broker.client((WRITE, TOPIC, "t"), (WRITE, TXN, "x"))
    other = broker.client((WRITE, TOPIC, "t"), (WRITE, TXN, "own"))
    records = begin(owner, "x")
    begin(other, "own")
    send = lambda client, records, name: error_codes(
        client.request("Produce", version, produce("t", records=records, transactional_id=name))
    )
    assert send(other, records, "x") == send(other, records, None) == send(other, records, "") == {DENIED[TXN]}
    assert send(other, records, "own") == {Code.INVALID_PRODUCER_ID_MAPPING}
    assert send(other, batch() + records, None) == {Code.INVALID_RECORD}  # behind a batch that is not transactional
    assert broker.broker.partitions[TOPIC_ID, 0].log.end == 2
    assert not send(owner, records, "x")


def test_partitions_join_a_transaction_together_or_not_at_all(broker):
    message = OLD_ADD | {"v3_and_below_topics": [*NUMBERED, {"name": "hidden", "partitions": [0]}]}
    results = broker.client((WRITE, TOPIC, "t"), (WRITE, TXN, "x")).request("AddPartitionsToTxn", 3, message)
    assert [error_codes(each) for each in results.results_by_topic_v3_and_below] == [
        {Code.OPERATION_NOT_ATTEMPTED},
        {DENIED[TOPIC]},
    ]


@pytest.mark.parametrize(
    "rights, denied, is_allowed",
    [
        ([(READ, TOPIC, "*")], [], False),
        ([(WRITE, TOPIC, "t")], [], True),
        ([(Operation.IDEMPOTENT_WRITE, CLUSTER, CLUSTER_NAME)], [], True),
        ([(WRITE, TOPIC, "ab*")], [(WRITE, TOPIC, "ab")], True),
        ([(WRITE, TOPIC, "ab*")], [(WRITE, TOPIC, "a*")], False),
        ([(WRITE, TOPIC, "t")], [(Operation.ALL, TOPIC, "*")], False),
    ],
)
def test_an_idempotent_producer_must_be_able_to_write_somewhere(broker, rights, denied, is_allowed):
    response = broker.client(*rights, denied=denied).request("InitProducerId", 4, {"transactional_id": None})
    assert error_codes(response) == (set() if is_allowed else {DENIED[CLUSTER]})


def test_a_producer_is_tied_only_to_a_lock_that_its_user_may_take(broker):
    message = {"transactional_id": "lock:/app/leader", "transaction_timeout_ms": 60_000}
    assert broker.client((WRITE, TXN, "*")).request("InitProducerId", 4, message).error_code == DENIED[TXN]
    assert not broker.bound_locks
    broker.client((WRITE, TXN, "*"), (CREATE, ResourceType.ZNODE, "/app*")).request("InitProducerId", 4, message)
    assert broker.bound_locks == [b"/app/leader"]


def test_transactions_are_listed_and_described_as_far_as_they_are_visible(broker):
    admin = broker.client(roles=("admin",))
    for name in ("x", "hidden"):
        begin(admin, name)
    client = broker.client((DESCRIBE, TXN, "x"))
    assert [each.transactional_id for each in client.request("ListTransactions", 0, {}).transaction_states] == ["x"]
    topics = lambda client: client.request("DescribeTransactions", 0, {"transactional_ids": ["x"]}).transaction_states[0].topics
    assert len(topics(admin)) == 1 and not topics(client)
    found = client.request("FindCoordinator", 4, {"key_type": 1, "coordinator_keys": ["hidden", "x"]}).coordinators
    assert {each.key: each.error_code for each in found} == {"x": Code.NONE, "hidden": DENIED[TXN]}


# --- topics ---------------------------------------------------------------------------------------------------------------------


def test_listings_show_only_the_topics_that_the_client_may_describe(broker):
    for name in ("a", "u"):
        broker.add_topic(name)
    client = broker.client((READ, TOPIC, "t"))
    for version, topics in ((0, []), (1, None), (12, None)):
        assert [each.name for each in client.request("Metadata", version, {"topics": topics}).topics] == ["t"]
    assert [each.name for each in client.request("Metadata", 0, {"topics": [{"name": "a"}]}).topics] == ["a"]
    page = client.request("DescribeTopicPartitions", 0, {"response_partition_limit": 1})
    assert [each.name for each in page.topics] == ["t"] and page.next_cursor is None
    assert not broker.client().request("DescribeTopicPartitions", 0, {}).topics


def test_a_topic_id_does_not_reveal_the_name(broker):
    nobody = broker.client()
    asked = {"topics": [{"topic_id": TOPIC_ID, "name": None}]}
    for response in (nobody.request("Metadata", 12, asked).topics, nobody.request("DeleteTopics", 6, asked).responses):
        assert [(each.name, each.error_code) for each in response] == [(None, DENIED[TOPIC])]
    reader = broker.client((READ, TOPIC, "t"))
    assert [(each.name, each.error_code) for each in reader.request("DeleteTopics", 6, asked).responses] == [("t", DENIED[TOPIC])]
    assert reader.request("Metadata", 12, asked).topics[0].partitions
    assert not error_codes(broker.client((DELETE, TOPIC, "t")).request("DeleteTopics", 6, asked))


def test_a_topic_is_created_automatically_only_with_the_right_to_create_it(broker):
    send_request = lambda name, *rights: error_codes(broker.client(*rights).request("Metadata", 12, {"topics": [{"name": name}]}))
    assert send_request("a", (WRITE, TOPIC, "a")) == send_request("a", (CREATE, TOPIC, "a")) == {DENIED[TOPIC]}
    assert len(broker.broker.topics.topics) == 1
    assert not send_request("a", (WRITE, TOPIC, "a"), (CREATE, TOPIC, "a"))
    assert not send_request("b", (WRITE, TOPIC, "b"), (CREATE, CLUSTER, CLUSTER_NAME))
    assert len(broker.broker.topics.topics) == 3


def test_the_settings_of_a_created_topic_need_a_right_of_their_own(broker):
    client = broker.client((CREATE, TOPIC, "*"), (DESCRIBE_CONFIGS, TOPIC, "a"))
    topics = [{"name": name, "num_partitions": 1, "replication_factor": 1} for name in "ab"]
    shown, hidden = client.request("CreateTopics", 7, {"topics": topics}).topics
    assert shown.configs and not error_codes(shown)
    assert (hidden.error_code, hidden.topic_config_error_code, hidden.configs) == (Code.NONE, DENIED[TOPIC], [])


def test_the_authorized_operations_are_the_clients_own(broker):
    bits = lambda *operations: sum(1 << each for each in operations)
    client = broker.client((READ, TOPIC, "t"), (READ, GROUP, "g"), (ALTER, CLUSTER, CLUSTER_NAME))
    wanted = {"topics": None, "include_topic_authorized_operations": True, "include_cluster_authorized_operations": True}
    response = client.request("Metadata", 10, wanted)
    assert response.topics[0].topic_authorized_operations == bits(READ, DESCRIBE)
    assert client.request("DescribeTopicPartitions", 0, {}).topics[0].topic_authorized_operations == bits(READ, DESCRIBE)
    assert response.cluster_authorized_operations == bits(ALTER, DESCRIBE)
    assert client.request("DescribeCluster", 2, wanted).cluster_authorized_operations == bits(ALTER, DESCRIBE)
    described = broker.client((CREATE, CLUSTER, CLUSTER_NAME)).request("DescribeCluster", 2, wanted)
    assert described.brokers and described.cluster_authorized_operations == 0
    client.request("OffsetCommit", 8, {"group_id": "g", "topics": INDEXED})
    group = client.request("DescribeGroups", 5, {"groups": ["g"], "include_authorized_operations": True}).groups[0]
    assert group.authorized_operations == bits(READ, DESCRIBE)
    assert client.request("Metadata", 10, {"topics": None}).topics[0].topic_authorized_operations == -(1 << 31)


# --- groups ---------------------------------------------------------------------------------------------------------------------


def test_groups_and_their_offsets_are_listed_as_far_as_they_are_visible(broker):
    broker.add_topic("hidden")
    admin = broker.client(roles=("admin",))
    topics = [{"name": name, "partitions": [{"partition_index": 0, "committed_offset": 7}]} for name in ("t", "hidden")]
    for group in ("g", "h"):
        assert not error_codes(admin.request("OffsetCommit", 8, {"group_id": group, "topics": topics}))
    listed = lambda client: sorted(each.group_id for each in client.request("ListGroups", 5, {}).groups)
    client = broker.client((DESCRIBE, GROUP, "g"), (DESCRIBE, TOPIC, "t"))
    assert listed(client) == ["g"] and listed(broker.client((DESCRIBE, CLUSTER, CLUSTER_NAME))) == ["g", "h"]
    offsets = lambda result: {each.name: each.partitions[0].committed_offset for each in result.topics}
    assert offsets(client.request("OffsetFetch", 7, {"group_id": "g", "topics": None})) == {"t": 7}
    named = [{"name": name, "partition_indexes": [0]} for name in ("hidden", "t")]
    asked = [{"group_id": "h", "topics": None}, {"group_id": "g", "topics": None}, {"group_id": "g", "topics": named}]
    results = client.request("OffsetFetch", 9, {"groups": asked}).groups
    assert [(each.group_id, offsets(each)) for each in results] == [("g", {"t": 7}), ("g", {"hidden": -1, "t": 7}), ("h", {})]


class Member:
    """A consumer-protocol member that subscribes to all topics by a pattern, and owns what it is assigned."""

    def __init__(self, client, name):
        self.client = client
        self._message = {"group_id": "g", "member_id": name, "member_epoch": 0, "topic_partitions": []}
        self._heartbeat(subscribed_topic_regex=".*", rebalance_timeout_ms=60_000)

    def _heartbeat(self, **more):
        response = self.client.request("ConsumerGroupHeartbeat", 1, self._message | more)
        assert not response.error_code, response
        self._message["member_epoch"] = response.member_epoch
        if response.assignment is not None:
            self._message["topic_partitions"] = [msgspec.structs.asdict(each) for each in response.assignment.topic_partitions]

    def topics(self):
        for _ in range(3):  # to revoke, to confirm that, and to receive
            self._heartbeat()
        return {each["topic_id"] for each in self._message["topic_partitions"]}


def test_a_pattern_matches_only_the_topics_that_each_member_may_describe(broker):
    hidden = broker.add_topic("hidden")
    broker.add_user("ann", (READ, GROUP, "g"), (READ, TOPIC, "t*"))
    ann = Member(broker.signed_in("ann"), "ann")
    assert ann.topics() == {TOPIC_ID}
    later = broker.add_topic("t2")
    broker.add_topic("unseen")
    assert ann.topics() == {TOPIC_ID, later}
    bob = Member(broker.client((READ, GROUP, "g"), (READ, TOPIC, "hidden")), "bob")
    assert (ann.topics(), bob.topics()) == ({TOPIC_ID, later}, {hidden})
    described = ann.client.request("ConsumerGroupDescribe", 1, {"group_ids": ["g"]}).groups[0]
    assert (described.error_code, described.members) == (DENIED[TOPIC], [])
    broker.change(ChangeGrants((grant("ann", DESCRIBE, TOPIC, "t2", True),)))
    ann.client = broker.signed_in("ann")
    assert ann.topics() == {TOPIC_ID}


@pytest.mark.parametrize("topic", ["shown", "hidden"])
def test_a_classic_member_of_a_consumer_group_is_assigned_no_hidden_topic(broker, topic):
    broker.broker.context.log.level = 6
    broker.add_topic(topic)
    Member(broker.client((READ, GROUP, "g")), "ann")
    bob = broker.client((READ, GROUP, "g"), (READ, TOPIC, "shown"))
    consumer = {"protocol_type": "consumer", "protocols": [{"name": "range", "metadata": subscription(topic)}]}
    joined = bob.request("JoinGroup", 3, {"group_id": "g", "session_timeout_ms": 60_000, **consumer})
    synced = bob.request("SyncGroup", 3, {"group_id": "g", "member_id": joined.member_id, "generation_id": joined.generation_id})
    assert not synced.error_code and (topic.encode() in synced.assignment) == (topic == "shown")


def test_a_secured_broker_reports_its_security_protocol(broker):
    resource = {"resource_type": 4, "resource_name": "1", "configuration_keys": ["listeners"]}
    response = broker.client(*EVERYTHING).request("DescribeConfigs", 4, {"resources": [resource]})
    assert response.results[0].configs[0].value.startswith("SASL_SSL://")


def test_another_coordinator_assigns_no_hidden_topic_before_it_knows_the_rights(broker):
    broker.add_topic("hidden")
    assert Member(broker.client((READ, GROUP, "g"), (READ, TOPIC, "t")), "ann").topics() == {TOPIC_ID}
    topics, tables = broker.broker.topics, broker.broker.groups.tables
    for is_secured in (True, False):
        proposed = []
        ConsumerGroup("g", tables, proposed.append, 0, topics, PatternCache(topics), is_secured).topics_changed(0)
        assert len(proposed) == (0 if is_secured else 1)


# --- other things ---------------------------------------------------------------------------------------------------------------


def test_a_quota_applies_to_the_user_that_signed_in(broker):
    broker.add_user("ann", (WRITE, TOPIC, "t"))
    entry = {"entity": [{"entity_type": "user", "entity_name": "ann"}], "ops": [{"key": "producer_byte_rate", "value": 1.0}]}
    admin = broker.client(roles=("admin",))
    assert not error_codes(admin.request("AlterClientQuotas", 1, {"entries": [entry]}))
    assert admin.request("Produce", 9, produce("t")).throttle_time_ms == 0
    assert broker.signed_in("ann").request("Produce", 9, produce("t")).throttle_time_ms > 0


def test_denials_are_audited_but_listings_and_floods_are_not(broker, caplog):
    client = broker.client()
    with caplog.at_level(logging.WARNING):
        client.request("Metadata", 12, {"topics": None})
        assert not own_records(caplog)
        client.request("Fetch", 12, fetch(*[f"t{number}" for number in range(100)]))
    assert [record.msg for record in own_records(caplog)] == ["audit denied"] * AUDITED_DENIALS_MAX
    expected = {"user": "user1", "operation": "read topic", "name": "t0", "protocol": "kafka"}
    assert own_records(caplog)[0].args.items() >= expected.items()


def test_the_index_of_grants_answers_as_the_principal_does():
    draw = random.Random(1)
    name = lambda: "".join(draw.choices("ab*", k=draw.randrange(1, 4)))
    operation = lambda: draw.choice([Operation.ALL, READ, DESCRIBE])
    for _ in range(50):
        grants = [Grant("user:a", TOPIC, name(), operation(), draw.random() < 0.5, draw.random() < 0.2) for _ in range(12)]
        principal = Principal("a", grants=tuple(grants))
        rights = IndexedRights(principal)
        for asked in [(operation(), TOPIC, name()) for _ in range(20)]:
            assert rights.allows(*asked) == principal.allows(*asked), (grants, asked)


def test_failed_requests_are_counted_by_api_and_error(broker):
    client = broker.client(*EVERYTHING)
    for topic in ("t", "absent"):
        client.request("Produce", 9, produce(topic))
        client.request("Fetch", 12, fetch(topic))
    assert client.exchange(framed(encode("Fetch", 12, fetch("t"))[4:-8])) is None
    assert broker.client().exchange(framed(struct.pack(">hhih", 999, 0, 1, -1))) is None
    read = {spec.name: spec.read for spec in METRICS}
    source = BrokerMetrics(broker.broker, broker.server)
    errors = {"Produce,UNKNOWN_TOPIC_OR_PARTITION": 1, "Fetch,UNKNOWN_TOPIC_OR_PARTITION": 1}
    assert read["loggos_streams_request_errors_total"](source) == errors
    assert read["loggos_streams_requests_unanswered_total"](source) == {"Fetch": 1, "unknown": 1}
