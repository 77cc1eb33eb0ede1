"""Produce: what a broker accepts, and what it appends.

Sources in Apache Kafka: ProduceRequest.validateRecords, UnifiedLog.analyzeAndValidateRecords, LogValidator, ProducerAppendInfo.
"""

from __future__ import annotations

from random import Random
from typing import Any

from loggos.protocols.kafka.errors import Code
from tests.streams.model import steps, transactions
from tests.streams.model.batches import CODECS, ZSTD, Identity, Record, encode
from tests.streams.model.client import expect, expect_code
from tests.streams.model.differences import Difference
from tests.streams.model.partition import DAY_MS, Batch, Partition, ProducerState
from tests.streams.model.state import UNKNOWN_ID, Model, Producer

VALUE_BYTES = {"small": 30, "medium": 600, "large": 70_000}
FLAW_CODES = {
    "checksum": {Code.CORRUPT_MESSAGE},
    "control": {Code.INVALID_RECORD},
    "offset range": {Code.INVALID_RECORD},
    "two batches": {Code.INVALID_RECORD},
    "record missing": {Code.INVALID_RECORD},
    "record cut short": {Code.INVALID_RECORD},
}


class Attempt:
    """One batch for one partition."""

    def __init__(self, model: Model, step: steps.Produce, partition: Partition, producer: Producer | None, version: int) -> None:
        self.model = model
        self.step = step
        self.partition = partition
        self.producer = producer
        self.version = version
        self.sent_ms = model.now_ms()
        self.records = _records(step, self.sent_ms)
        self.identity = self._identity() if producer else Identity()
        self.codec = 0 if "limit" in step.size else step.codec
        if "limit" in step.size:
            self._pad(int(partition.setting("max.message.bytes")) + (step.size == "over limit"))
        self.data = encode(self.records, self.identity, self.codec, step.level, step.flaw)

    def _identity(self) -> Identity:
        assert self.producer is not None
        state = self.partition.producers.get(self.producer.id)
        if self.step.sequence == "duplicate" and state and state.recent and state.epoch == self.producer.epoch:
            original = state.recent[-1 - self.step.content % min(len(state.recent), 5)]
            if original.outcome == "open" or not self.producer.transactional_id:
                self.records = [self.records[0]] * len(original.records)
                return original.producer
        sequence = self.producer.sequences.get((self.partition.topic, self.partition.index), 0)
        sequence += 1000 * (self.step.sequence == "gap" and state is not None)
        is_stale = self.step.sequence == "old epoch" and state is not None and state.epoch == self.producer.epoch > 0
        return Identity(self.producer.id, self.producer.epoch - is_stale, sequence, bool(self.producer.transactional_id))

    def _pad(self, size: int) -> None:
        """Lengthen the last value until the batch has this size. Length prefixes grow with it, so it takes a few rounds."""
        for _ in range(3):
            value = self.records[-1].value or b""
            length = max(len(value) + size - len(encode(self.records, self.identity)), 0)
            self.records[-1] = self.records[-1]._replace(value=b"x" * length)

    def _refusals(self) -> set[Code]:
        """Every reason to reject the batch as such. Which of several is reported is left open."""
        partition = self.partition
        found = set(FLAW_CODES.get(self.step.flaw, ()))
        if len(self.data) // (1 + (self.step.flaw == "two batches")) > int(partition.setting("max.message.bytes")):
            found.add(Code.MESSAGE_TOO_LARGE)
        if self.codec == ZSTD and self.version < 7:
            found.add(Code.UNSUPPORTED_COMPRESSION_TYPE)
        if partition.has_policy("compact") and any(record.key is None for record in self.records):
            found.add(Code.INVALID_RECORD)
        if self.step.times == "future" and partition.setting("message.timestamp.type") == "CreateTime":
            found.add(Code.INVALID_TIMESTAMP)
        if not self.model.exists(partition):
            is_unknown_id = self.version >= 13 and partition.topic_id == UNKNOWN_ID
            found.add(Code.UNKNOWN_TOPIC_ID if is_unknown_id else Code.UNKNOWN_TOPIC_OR_PARTITION)
        return found

    def _sequence_check(self, state: ProducerState | None) -> Code:
        if state is None:
            # A producer that the partition does not know may start anywhere, unless the log has never held a record.
            return Code.OUT_OF_ORDER_SEQUENCE_NUMBER if self.identity.sequence and self._must_start_at_zero() else Code.NONE
        if self.identity.epoch < state.epoch:
            return Code.INVALID_PRODUCER_EPOCH
        expected = state.next_sequence if self.identity.epoch == state.epoch else 0
        return Code.NONE if self.identity.sequence == expected else Code.OUT_OF_ORDER_SEQUENCE_NUMBER

    def _must_start_at_zero(self) -> bool:
        return self.producer is not None and self.producer.is_v2

    def _may_be_forgotten(self, state: ProducerState) -> bool:
        last = state.recent[-1] if state.recent else None
        return last is None or self.partition.may_be_missing(last.last) or last.newest_ms < self.sent_ms - DAY_MS

    def check(self, answer: Any) -> None:
        self.model.allow_background_work()
        state = self.partition.producers.get(self.identity.id)
        recent = state.recent[-5:] if state else []
        original = next((each for each in recent if each.producer == self.identity), None)
        verdicts = {Code.NONE if original or not self.producer else self._sequence_check(state)}
        if original and original is not recent[-1] and original.appended_ms <= self.model.restarted_ms:
            verdicts.add(Code.OUT_OF_ORDER_SEQUENCE_NUMBER)  # Kafka's producer snapshot holds only the last batch
        is_uncertain = state is not None and self._may_be_forgotten(state)
        if is_uncertain:
            verdicts.add(self._sequence_check(None))
        refusals = self._refusals()
        allowed = (refusals | verdicts) - {Code.NONE} if refusals else verdicts
        is_recompressed = self.partition.setting("compression.type") not in ("producer", CODECS[self.codec])
        if is_recompressed and self.step.size != "small":
            allowed.add(Code.MESSAGE_TOO_LARGE)  # the limit applies again to what the broker's compressor makes of it
        is_late_start = state is None and self.identity.sequence > 0
        if is_late_start and answer.error_code == Code.NOT_ENOUGH_REPLICAS and self.model.differs(Difference.FIRST_BATCH):
            allowed.add(Code.NOT_ENOUGH_REPLICAS)
        what = f"Produce ({self.step.flaw or 'well-formed'})"
        expect_code(answer.error_code, allowed, what, (self.version, self.identity, answer.error_message))
        if answer.error_code or (original and answer.base_offset == original.base):
            return
        expect(original is None or is_uncertain, "a duplicate batch is appended again", self.identity)
        expect(answer.base_offset == self.partition.end, "Produce has another base offset", (answer, self.partition.end))
        self._append(answer, 0 if is_recompressed else len(self.data))

    def _append(self, answer: Any, size: int) -> None:
        partition = self.partition
        records = self.records
        if partition.setting("message.timestamp.type") == "LogAppendTime":
            expect(self.sent_ms <= answer.log_append_time_ms <= self.model.now_ms(), "Produce has a wrong append time", answer)
            records = [record._replace(timestamp=answer.log_append_time_ms) for record in records]
        outcome = "open" if self.identity.is_transactional else "committed"
        batch = Batch(partition.end, dict(enumerate(records, partition.end)), self.identity, self.sent_ms, size, outcome)
        partition.append(batch)
        if self.producer:
            state = partition.producers.get(self.identity.id)
            if state is None or (state.epoch, state.next_sequence) != (self.identity.epoch, self.identity.sequence):
                state = partition.producers[self.identity.id] = ProducerState(self.identity.epoch)
            state.recent.append(batch)
            self.producer.sequences[partition.topic, partition.index] = state.next_sequence


def _records(step: steps.Produce, now_ms: int) -> list[Record]:
    random = Random(step.content)
    size = VALUE_BYTES.get(step.size, 1)
    records = []
    for number in range(min(step.count, 2) if step.size == "large" else step.count):
        odd_times = {"none": -1, "ancient": 1000 + number, "soon": now_ms + 600_000, "future": now_ms + DAY_MS}
        timestamp = {"now": now_ms, "shuffled": now_ms - random.randrange(500), **odd_times}[step.times]
        key = {"null": None, "unique": random.randbytes(6)}.get(step.keys, random.choice([b"", b"a", b"b", b"c" * 40]))
        noise = random.randbytes(random.randrange(size))
        value = random.choice([noise, noise.hex().encode()[:size], b"text " * (size // 5), b""])
        is_tombstone = step.keys == "tombstones" and random.random() < 0.6
        headers = random.choice([(), (), ((b"h", b"1"), (b"", None))])
        records.append(Record(timestamp, key, None if is_tombstone else value, headers))
    return records


def produce(model: Model, step: steps.Produce) -> None:
    first = model.partition(step)
    # Kafka rejects a whole transactional request whose batches differ in their epoch; Loggos checks each batch by itself.
    may_mix_epochs = step.sequence == "old epoch" and step.producer.startswith("txn")
    partitions = model.neighbours(first) if step.spread and "limit" not in step.size and not may_mix_epochs else [first]
    producer = None if step.producer == "plain" or not model.exists(first) else transactions.producer(model, step.producer)
    version = model.client.version("Produce")
    if producer and producer.transactional_id:
        version = model.client.version("Produce", *((12, 99) if producer.is_v2 else (0, 11)))
        transactions.add_partitions(model, producer, partitions)
    elif producer and step.sequence == "new epoch":
        producer.epoch += 1
        producer.sequences.clear()
    attempts = [Attempt(model, step, each, producer, version) for each in partitions]
    model.client.send(first.leader, "Produce", request(attempts), version)
    response = model.client.receive(first.leader, "Produce", version)
    answers = {each.index: each for topic in response.responses for each in topic.partition_responses}
    for attempt in attempts:
        attempt.check(answers[attempt.partition.index])
    if producer and producer.is_v2:
        transactions.note_joined(model, producer, partitions)


def request(attempts: list[Attempt]) -> dict[str, Any]:
    first = attempts[0]
    data = [{"index": each.partition.index, "records": each.data} for each in attempts]
    topic = {"name": first.partition.topic, "topic_id": first.partition.topic_id, "partition_data": data}
    transactional_id = first.producer.transactional_id if first.producer else None
    return {"transactional_id": transactional_id, "acks": -1, "timeout_ms": 15_000, "topic_data": [topic]}
