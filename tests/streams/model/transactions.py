"""Producer ids and transactions. Sources in Apache Kafka: TransactionCoordinator and KIP-890."""

from __future__ import annotations

from typing import Any

from loggos.protocols.kafka.errors import Code
from tests.streams.model import steps
from tests.streams.model.batches import ABORT_KEY, COMMIT_KEY, Identity, Record
from tests.streams.model.client import NoResponse, expect, expect_code
from tests.streams.model.differences import Difference
from tests.streams.model.partition import Batch, Partition, ProducerState
from tests.streams.model.state import Model, Producer

LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS = 900_000, 500


def producer(model: Model, name: str) -> Producer:
    """The producer of this name, initialised on first use."""
    if name not in model.producers:
        model.producers[name] = Producer(-1, -1, model.prefix + name if name.startswith("txn") else None, name == "txn1")
        _init(model, model.producers[name])
    return model.producers[name]


def _request(model: Model, sender: Producer, api: str, message: dict[str, Any], version: int | None = None) -> Any:
    name = sender.transactional_id
    node = model.client.coordinator(name, is_transaction=True) if name else model.live[0]
    identity = {"transactional_id": name, "producer_id": sender.id, "producer_epoch": sender.epoch}
    try:
        return model.client.request(node, api, {**identity, **message}, version)
    except NoResponse:
        if not (model.restarted_ms and model.differs(Difference.RECONNECT)):
            raise
    return model.client.request(node, api, {**identity, **message}, version)


def _describe(model: Model, sender: Producer) -> Any:
    return _request(model, sender, "DescribeTransactions", {"transactional_ids": [sender.transactional_id]}).transaction_states[0]


def _init(model: Model, sender: Producer, timeout_ms: int = LONG_TIMEOUT_MS) -> None:
    """A new instance of the producer. It aborts what the previous one left open."""
    began_ms = model.now_ms()
    message = {"transaction_timeout_ms": timeout_ms, "producer_id": -1, "producer_epoch": -1}
    response = _request(model, sender, "InitProducerId", message, model.client.version("InitProducerId", highest=5))
    expect_code(response.error_code, Code.NONE, "InitProducerId")
    is_successor = response.producer_id == sender.id and response.producer_epoch > sender.epoch
    expect(is_successor or (sender.id < 0 and response.producer_epoch == 0), "InitProducerId has another epoch", response)
    _complete(model, sender, began_ms, sender.epoch + 1, is_commit=False)
    sender.id = response.producer_id
    sender.epoch = response.producer_epoch
    sender.state = "Empty"
    sender.sequences.clear()


def add_partitions(model: Model, sender: Producer, partitions: list[Partition]) -> None:
    """In version 2 of the protocol, Produce does this."""
    if sender.is_v2:
        return
    topics = [{"name": partitions[0].topic, "partitions": [each.index for each in partitions]}]
    fields = {"transactional_id": sender.transactional_id, "producer_id": sender.id, "producer_epoch": sender.epoch}
    message = {f"v3_and_below_{name}": value for name, value in {**fields, "topics": topics}.items()}
    response = _request(model, sender, "AddPartitionsToTxn", message, model.client.version("AddPartitionsToTxn", highest=3))
    for each in response.results_by_topic_v3_and_below[0].results_by_partition:
        expect_code(each.partition_error_code, Code.NONE, "AddPartitionsToTxn")
    sender.state = "Ongoing"
    sender.partitions += [each for each in partitions if each not in sender.partitions]


def note_joined(model: Model, sender: Producer, partitions: list[Partition]) -> None:
    """A partition whose batch was rejected may have joined the transaction or not; one that took a batch must have."""
    joined = {(topic.topic, index) for topic in _describe(model, sender).topics for index in topic.partitions}
    for partition in partitions:
        is_open = any(each.outcome == "open" and each.producer.id == sender.id for each in partition.batches)
        is_joined = (partition.topic, partition.index) in joined
        expect(is_joined or not is_open, "DescribeTransactions lacks a partition", joined)
        if is_joined and partition not in sender.partitions:
            sender.partitions.append(partition)
            sender.state = "Ongoing"


def _complete(model: Model, sender: Producer, began_ms: int, epoch: int, *, is_commit: bool) -> None:
    """Append the markers to the model, and wait until the brokers show theirs."""
    for partition in sender.partitions:
        for batch in partition.batches:
            if batch.outcome == "open" and batch.producer.id == sender.id:
                batch.outcome = "committed" if is_commit else "aborted"
        marker = {partition.end: Record(began_ms, COMMIT_KEY if is_commit else ABORT_KEY, b"")}
        partition.append(Batch(partition.end, marker, Identity(sender.id, epoch, -1, True), began_ms, is_marker=True))
        if sender.id not in partition.producers or partition.producers[sender.id].epoch != epoch:
            partition.producers[sender.id] = ProducerState(epoch)
        topics = [{"name": partition.topic, "partitions": [{"partition_index": partition.index, "timestamp": -1}]}]
        for _ in model.client.attempts("a transaction marker is not written"):
            response = model.client.request(partition.leader, "ListOffsets", {"replica_id": -1, "topics": topics})
            if response.topics[0].partitions[0].offset >= partition.end:
                break
    if is_commit:
        model.committed.update(sender.offsets)
    sender.partitions = []
    sender.offsets = {}
    sender.state = "CompleteCommit" if is_commit else "CompleteAbort"


def _await_state(model: Model, sender: Producer, state: str) -> None:
    model.client.until(lambda: _describe(model, sender).transaction_state == state, f"a transaction does not reach {state}")


def _end(model: Model, sender: Producer, coordinator_epoch: int, epoch: int, *, is_commit: bool) -> None:
    version = 5 if sender.is_v2 else model.client.version("EndTxn", highest=4)
    is_repeated = sender.state == ("CompleteCommit" if is_commit else "CompleteAbort")
    is_retry = sender.is_v2 and epoch == coordinator_epoch - 1 and sender.state.startswith("Complete")
    if is_retry or (epoch == coordinator_epoch and not sender.is_v2 and sender.state != "Ongoing"):
        expected = Code.NONE if is_repeated else Code.INVALID_TXN_STATE
    elif epoch != coordinator_epoch:
        expected = Code.PRODUCER_FENCED if version >= 2 else Code.INVALID_PRODUCER_EPOCH
    else:
        expected = Code.INVALID_TXN_STATE if is_commit and sender.state != "Ongoing" else Code.NONE
    began_ms = model.now_ms()
    response = _request(model, sender, "EndTxn", {"committed": is_commit, "producer_epoch": epoch}, version)
    what = f"EndTxn (v2={sender.is_v2}, commit={is_commit}, {sender.state}, epoch {epoch - coordinator_epoch})"
    expect_code(response.error_code, expected, what)
    if expected != Code.NONE:
        return
    if sender.is_v2:
        expect(response.producer_epoch == epoch + 1, "EndTxn has another epoch", (response, epoch))
        if sender.epoch != epoch + 1:
            sender.sequences.clear()
        sender.epoch = epoch + 1
    _complete(model, sender, began_ms, sender.epoch, is_commit=is_commit)
    _await_state(model, sender, sender.state)


def _commit_offset(model: Model, sender: Producer, partition: Partition) -> None:
    if not sender.is_v2:
        expect_code(
            _request(model, sender, "AddOffsetsToTxn", {"group_id": model.group}).error_code, Code.NONE, "AddOffsetsToTxn"
        )
    offset = {"partition_index": partition.index, "committed_offset": partition.end, "committed_metadata": "txn"}
    identity = {"transactional_id": sender.transactional_id, "producer_id": sender.id, "producer_epoch": sender.epoch}
    message = {**identity, "group_id": model.group, "topics": [{"name": partition.topic, "partitions": [offset]}]}
    version = 5 if sender.is_v2 else model.client.version("TxnOffsetCommit", highest=4)
    response = model.client.request(model.client.coordinator(model.group), "TxnOffsetCommit", message, version)
    expect_code(response.topics[0].partitions[0].error_code, Code.NONE, "TxnOffsetCommit")
    sender.state = "Ongoing"
    sender.offsets[partition.topic, partition.index] = (partition.end, "txn")


def _time_out(model: Model, sender: Producer, *, is_commit: bool) -> None:
    """The coordinator aborts and raises the epoch. Then the producer, which does not know, tries to end the transaction."""
    _init(model, sender, SHORT_TIMEOUT_MS)
    expect_code(_request(model, sender, "AddOffsetsToTxn", {"group_id": model.group}).error_code, Code.NONE, "AddOffsetsToTxn")
    _await_state(model, sender, "CompleteAbort")
    sender.state = "CompleteAbort"
    _end(model, sender, sender.epoch + 1, sender.epoch, is_commit=is_commit)
    _init(model, sender)


def transact(model: Model, step: steps.Transact) -> None:
    sender = producer(model, f"txn{step.producer}")
    partition = model.partition(step)
    if step.action == "init":
        _init(model, sender)
    elif step.action == "time out":
        _time_out(model, sender, is_commit=step.stale)
    elif step.action == "offsets":
        key = (partition.topic, partition.index)
        if model.exists(partition) and not any(key in each.offsets for each in model.producers.values()):
            _commit_offset(model, sender, partition)
    else:
        epoch = sender.epoch - (step.stale and sender.epoch > 0)
        _end(model, sender, sender.epoch, epoch, is_commit=step.action == "commit")
