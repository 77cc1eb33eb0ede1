"""Creating, changing, describing and deleting topics; restarting brokers."""

from __future__ import annotations

from typing import Any

from loggos.protocols.kafka.errors import Code
from tests.streams.model import steps
from tests.streams.model.client import expect, expect_code
from tests.streams.model.partition import DEFAULTS, Partition
from tests.streams.model.state import UNKNOWN_ID, Model, Topic

TOPIC_RESOURCE, SET_ON_TOPIC = 2, 1
TIMEOUT = {"timeout_ms": 60_000}


def create_topic(model: Model, step: steps.CreateTopic) -> None:
    name = f"{model.prefix}{step.name}"
    _create(model, Topic(name, config=dict(steps.PROFILES[step.profile])), step.partitions, step.validate_only)


def _create(model: Model, topic: Topic, count: int, validate_only: bool = False) -> None:
    expected = set()
    if topic.name in model.topics:
        expected.add(Code.TOPIC_ALREADY_EXISTS)
    if _is_invalid(topic.config):
        expected.add(Code.INVALID_CONFIG)
    code = _request_topic(model, topic, count, validate_only)
    expect_code(code, expected or Code.NONE, "CreateTopics", topic.config)
    if not expected and not validate_only:
        model.topics[topic.name] = topic
        _grow(model, topic, count)


def _request_topic(model: Model, topic: Topic, count: int, validate_only: bool = False) -> int:
    configs = [{"name": name, "value": value} for name, value in topic.config.items()]
    wanted = {"name": topic.name, "num_partitions": count, "replication_factor": model.client.cluster.size, "configs": configs}
    message = {"topics": [wanted], "validate_only": validate_only, **TIMEOUT}
    return int(model.client.request(model.live[0], "CreateTopics", message).topics[0].error_code)


def _is_invalid(config: dict[str, str]) -> bool:
    return config in (steps.PROFILES["bad name"], steps.PROFILES["bad value"])


def _grow(model: Model, topic: Topic, count: int) -> None:
    propagate(model)
    topic.id = _metadata(model, model.live[0], topic.name).topic_id
    topic.partitions += [Partition(topic.name, topic.id, index, topic.config) for index in range(len(topic.partitions), count)]
    await_leaders(model)


def delete_topic(model: Model, step: steps.DeleteTopic) -> None:
    topic = model.topic(step)
    if any(each.topic == topic.name for producer in model.producers.values() for each in producer.partitions):
        return  # Kafka writes the markers of an open transaction by topic name, and waits for a deleted topic in vain
    if any(name == topic.name for producer in model.producers.values() for name, _ in producer.offsets):
        return
    by_id = step.by_id and model.client.version("DeleteTopics") >= 6
    message = {"topic_names": [topic.name], "topics": [{"topic_id": topic.id} if by_id else {"name": topic.name}], **TIMEOUT}
    code = model.client.request(model.live[0], "DeleteTopics", message).responses[0].error_code
    missing = Code.UNKNOWN_TOPIC_ID if by_id else Code.UNKNOWN_TOPIC_OR_PARTITION
    expect_code(code, Code.NONE if topic.partitions else missing, "DeleteTopics")
    if topic.partitions:
        del model.topics[topic.name]
        model.committed = {key: value for key, value in model.committed.items() if key[0] != topic.name}
        propagate(model)
        if step.recreate:
            _create(model, Topic(topic.name, config=dict(topic.config)), len(topic.partitions))


def add_partitions(model: Model, step: steps.AddPartitions) -> None:
    topic = model.topic(step)
    count = len(topic.partitions) + step.more if topic.partitions else 2
    message = {"topics": [{"name": topic.name, "count": count, "assignments": None}], **TIMEOUT}
    code = model.client.request(model.live[0], "CreatePartitions", message).results[0].error_code
    expected = Code.NONE if step.more > 0 else Code.INVALID_PARTITIONS
    expect_code(code, expected if topic.partitions else Code.UNKNOWN_TOPIC_OR_PARTITION, "CreatePartitions")
    if code == Code.NONE:
        _grow(model, topic, count)


def configure(model: Model, step: steps.Configure) -> None:
    topic = model.topic(step)
    changes = steps.PROFILES[step.profile]
    how = "set" if _is_invalid(changes) and step.how == "delete" else step.how
    api = "AlterConfigs" if how == "replace" else "IncrementalAlterConfigs"
    code = _alter(model, api, topic.name, changes, is_deletion=how == "delete")
    expected = {Code.INVALID_CONFIG} if _is_invalid(changes) else set()
    if not topic.partitions:
        expected.add(Code.UNKNOWN_TOPIC_OR_PARTITION)
    expect_code(code, expected or Code.NONE, api, changes)
    if expected:
        return
    propagate(model)
    model.allow_background_work()
    for name in list(topic.config):
        if how == "replace" or name in changes:
            del topic.config[name]
    topic.config.update({} if how == "delete" else changes)
    described = _describe_config(model, model.live[-1], topic.name)
    overrides = {each.name: each.value for each in described if each.config_source == SET_ON_TOPIC}
    expect(overrides.keys() == topic.config.keys(), "DescribeConfigs lists other overrides", (overrides, topic.config))
    values = {each.name: each.value.removesuffix(".0") for each in described if each.name in DEFAULTS}
    expect(values == {name: topic.config.get(name, DEFAULTS[name]) for name in DEFAULTS}, "DescribeConfigs differs", values)


def _alter(model: Model, api: str, name: str, changes: dict[str, str], *, is_deletion: bool = False) -> int:
    configs = [{"name": key, "value": value, "config_operation": int(is_deletion)} for key, value in changes.items()]
    message = {"resources": [{"resource_type": TOPIC_RESOURCE, "resource_name": name, "configs": configs}]}
    return int(model.client.request(model.live[0], api, message).responses[0].error_code)


def _describe_config(model: Model, node: int, name: str) -> Any:
    message = {"resources": [{"resource_type": TOPIC_RESOURCE, "resource_name": name, "configuration_keys": None}]}
    return model.client.request(node, "DescribeConfigs", message).results[0].configs


def propagate(model: Model) -> None:
    """Wait until every broker has applied all metadata changes. They apply them in order, so one later change is a barrier."""
    name = f"{model.prefix}barrier"
    model.barriers += 1
    changes = {"retention.ms": str(model.barriers)}
    if model.barriers == 1:
        expect_code(_request_topic(model, Topic(name, config=changes), 1), Code.NONE, "CreateTopics")
    else:
        expect_code(_alter(model, "IncrementalAlterConfigs", name, changes), Code.NONE, "IncrementalAlterConfigs")
    for node in model.live:
        for _ in model.client.attempts("a broker does not apply a configuration change"):
            if changes.items() <= {each.name: each.value for each in _describe_config(model, node, name)}.items():
                break


def _metadata(model: Model, node: int, name: str) -> Any:
    message = {"topics": [{"name": name}], "allow_auto_topic_creation": False}
    return model.client.request(node, "Metadata", message, 12).topics[0]


def await_leaders(model: Model) -> None:
    """Wait until the live brokers, and only those, are in sync for every partition, and each leader serves it."""
    for topic in model.topics.values():
        for _ in model.client.attempts(f"the ISR does not become the live brokers: {model.live}"):
            found = sorted(_metadata(model, model.live[0], topic.name).partitions, key=lambda each: each.partition_index)
            expect(len(found) == len(topic.partitions), "Metadata has another number of partitions", found)
            expect(all(len(each.replica_nodes) == model.client.cluster.size for each in found), "replicas are missing", found)
            for partition, each in zip(topic.partitions, found, strict=True):
                partition.leader = each.leader_id
            if all(sorted(each.isr_nodes) == model.live for each in found) and all(_serves(model, p) for p in topic.partitions):
                break


def _serves(model: Model, partition: Partition) -> bool:
    if partition.leader not in model.live:
        return False
    topics = [{"name": partition.topic, "partitions": [{"partition_index": partition.index, "timestamp": -1}]}]
    response = model.client.request(partition.leader, "ListOffsets", {"replica_id": -1, "topics": topics}, 5)
    return bool(response.topics[0].partitions[0].error_code == Code.NONE)


def describe(model: Model, step: steps.Describe) -> None:
    topic = model.topic(step)
    by_id = step.by.startswith("id")
    # Versions below 4 cannot turn automatic creation off. In version 0 an empty list means all topics; later, null does.
    version = model.client.version("Metadata", lowest=12 if by_id else 0 if topic.partitions else 4)
    by_name = [{"name": topic.name}]
    by_ids = [{"topic_id": topic.id, "name": None if step.by == "id" else ""}]
    asked = by_ids if by_id else {"name": by_name, "null": None if version else [], "empty": []}[step.by]
    response = model.client.request(model.live[0], "Metadata", {"topics": asked, "allow_auto_topic_creation": False}, version)
    if asked:
        missing = Code.UNKNOWN_TOPIC_ID if by_id else Code.UNKNOWN_TOPIC_OR_PARTITION
        expect_code(response.topics[0].error_code, missing if topic.id == UNKNOWN_ID else Code.NONE, f"Metadata by {step.by}")
    wanted = [topic] if asked else list(model.topics.values()) if asked is None or version == 0 else []
    is_ours = lambda name: name and name.startswith(model.prefix) and not name.endswith("barrier")
    found = {each.name: len(each.partitions) for each in response.topics if is_ours(each.name) and not each.error_code}
    expect(found == {each.name: len(each.partitions) for each in wanted if each.partitions}, "Metadata lists other topics", found)


def restart(model: Model, step: steps.Restart) -> None:
    cluster = model.client.cluster
    node = 1 + step.node % cluster.size
    is_whole = len(model.live) == cluster.size
    if is_whole and not cluster.stop(node, step.how):
        return
    model.client.disconnect()
    model.restarted_ms = model.now_ms()
    if is_whole:
        model.live.remove(node)
    if not (is_whole and step.stay_down and cluster.size > 1):
        cluster.start(min(set(range(1, cluster.size + 1)) - set(model.live)))
        model.live = list(range(1, cluster.size + 1))
    await_brokers(model)
    for partition in model.partitions():  # each replica runs retention and compaction by itself
        partition.start = partition.deleted_before
        if cluster.size > 1:
            partition.gone.clear()
    await_leaders(model)


def await_brokers(model: Model) -> None:
    for node in model.live:
        for _ in model.client.attempts(f"the brokers do not become {model.live}"):
            try:
                brokers = model.client.request(node, "Metadata", {"topics": []}, 12).brokers
            except OSError:
                continue
            if sorted(each.node_id for each in brokers) == model.live:
                break
    propagate(model)
