"""Reads fixed offset ranges of a Kafka topic into Arrow record batches, for SQL and for table sinks.

Only committed records are read. Offsets have gaps where transaction markers, aborted records and compacted records are, so the
last offset of a range may never arrive. A range therefore also ends at a later record, or at librdkafka's end-of-partition event.

Python code runs once per few hundred records. The loops over records are inside `map`, numpy and Arrow.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Collection, Generator, Iterable, Mapping
from operator import itemgetter
from typing import Any, Final, NamedTuple

import numpy as np
import pyarrow as pa
from confluent_kafka import Message

from loggos.client.streams.librdkafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    TopicPartition,
    headers_of,
    new_client,
)
from loggos.client.streams.records import TopicError
from loggos.security.denials import ask_for_grant
from loggos.security.kafka_settings import SignInErrors

BATCH_RECORDS: Final = 16_384  # at which a batch is closed; enough to hide the cost of a batch
BATCH_BYTES: Final = 16 << 20  # likewise, for the keys and values
# Python collects garbage after 700 new objects. With more messages than that alive, collecting took 30 % of a read's CPU.
_CONSUME_RECORDS: Final = 256
STALL_S: Final = 30.0  # without progress; several times as long as a change of partition leader
_POLL_S: Final = 0.05  # how soon a read notices that it was cancelled
_ATTEMPT_S: Final = 5.0  # for one request; the next attempt may go to another broker
_TIME_MS_MAX: Final = 253_402_300_799_999  # the end of the year 9999, which is the last that Python's datetime has
_TUNING: Final[Mapping[str, Any]] = {
    "group.id": "loggos-batches",  # librdkafka requires one, although this consumer neither joins nor commits
    "log_level": 0,
    # These two bound the memory for prefetched records. Brokers still return a larger record.
    "queued.max.messages.kbytes": 16 << 10,
    "fetch.max.bytes": 8 << 20,
    "fetch.queue.backoff.ms": 5,  # the default pauses for 1 s whenever the queue is full
    "fetch.wait.max.ms": 20,  # the end of a partition is reported only after an empty fetch
}
_REQUIRED: Final[Mapping[str, Any]] = {
    "isolation.level": "read_committed",
    "auto.offset.reset": "error",
    "enable.partition.eof": True,
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "allow.auto.create.topics": False,
}
_MISSING: Final = (KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError.TOPIC_EXCEPTION)

SCHEMA: Final = pa.schema(
    [
        ("partition", pa.int32()),
        ("offset", pa.int64()),
        ("time", pa.timestamp("us", "UTC")),  # null if the record has no timestamp, or an absurd one
        ("key", pa.binary()),
        ("value", pa.binary()),  # null for a tombstone
    ]
)
_HEADERS: Final = pa.list_(pa.struct([("key", pa.string()), ("value", pa.binary())]))
SCHEMA_WITH_HEADERS: Final = SCHEMA.append(pa.field("headers", _HEADERS))


class OffsetRange(NamedTuple):
    """The offsets of one partition from `start` up to, but not including, `end`."""

    partition: int
    start: int
    end: int


class UnknownTopic(TopicError):
    """Raised when the topic to be read does not exist."""


class OffsetsMissing(TopicError):
    """Raised when a partition no longer has the next offset to be read. `unread` is the rest of that partition's range."""

    unread: OffsetRange


class ReadCancelled(TopicError):
    """Raised when the `cancelled` event of a `BatchReader` is set while it waits or reads."""


class BatchReader:
    """Reads topics into Arrow with one consumer, one read at a time. `settings` are librdkafka's, such as those for TLS.

    It is not thread-safe, but another thread may set the event `cancelled`. Close it, or use it as a context manager.
    """

    def __init__(
        self, servers: str, settings: Mapping[str, Any], *, stall_s: float = STALL_S, cancelled: threading.Event | None = None
    ) -> None:
        self._servers = servers
        self._user = settings.get("sasl.username", "")
        self._stall_s = stall_s
        self._cancelled = cancelled or threading.Event()
        self._errors = SignInErrors()
        self._consumer: Any = new_client(Consumer, servers, {**_TUNING, "error_cb": self._errors, **settings, **_REQUIRED})
        self._is_closed = False

    def __enter__(self) -> BatchReader:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connections to the brokers."""
        if not self._is_closed:
            self._is_closed = True
            self._consumer.close()

    def ranges(self, topic: str, since_ms: int | None = None) -> list[OffsetRange]:
        """Return the range of each partition, from its first offset to its last stable offset. Do not call it during a read.

        With `since_ms`, a range starts at the first record of that time or later. Raises UnknownTopic or TopicError.
        """
        deadline = time.monotonic() + self._stall_s
        timeout_s = _ATTEMPT_S / 8  # short at first, because a rejected secret is only noticed between attempts
        while True:
            try:
                return self._look_up_ranges(topic, since_ms, timeout_s)
            except KafkaException as failure:
                error = failure.args[0]
            self._consumer.poll(_POLL_S)
            self._check_usable(topic)
            if error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED or time.monotonic() > deadline:
                raise self._failure(topic, error)
            timeout_s = min(2 * timeout_s, _ATTEMPT_S)

    def _look_up_ranges(self, topic: str, since_ms: int | None, timeout_s: float) -> list[OffsetRange]:
        found = self._consumer.list_topics(topic, timeout=timeout_s).topics[topic]
        if found.error is not None:
            raise self._failure(topic, found.error) if found.error.code() in _MISSING else KafkaException(found.error)

        def offsets_at(timestamp: int) -> dict[int, int]:
            wanted = [TopicPartition(topic, number, timestamp) for number in found.partitions]
            answers = self._consumer.offsets_for_times(wanted, timeout=timeout_s)
            for answer in answers:
                if answer.error is not None:
                    raise KafkaException(answer.error)
            return {answer.partition: answer.offset for answer in answers}

        # The ends come first: a record that arrives between the two requests is then outside the range in any case.
        ends = offsets_at(OFFSET_END)
        starts = offsets_at(OFFSET_BEGINNING if since_ms is None else max(since_ms, 0))
        return [
            OffsetRange(number, starts[number] if 0 <= starts[number] < end else end, end) for number, end in sorted(ends.items())
        ]

    def read(
        self, topic: str, ranges: Iterable[OffsetRange], *, headers: bool = False, unused: Collection[str] = ()
    ) -> Generator[pa.RecordBatch]:
        """Yield the committed records in `ranges` as batches of SCHEMA, or of SCHEMA_WITH_HEADERS. No batch is empty.

        A batch may mix partitions, and each partition is in order. When the generator is exhausted, every range has been read
        to its `end`. Close the generator to stop early. Raises OffsetsMissing, ReadCancelled or TopicError.
        Of `time`, `key` and `value`, those that are `unused` when a batch begins are null, which saves time.
        """
        unread = {one.partition: one for one in ranges if one.start < one.end}
        self._consumer.incremental_assign([TopicPartition(topic, one.partition, one.start) for one in unread.values()])
        assigned = set(unread)
        try:
            while unread:
                builder = _BatchBuilder(headers, unused)
                has_more = builder.add([self._next_message(topic, unread)])
                while has_more and not builder.is_full:
                    has_more = builder.add(self._consumer.consume(_CONSUME_RECORDS, 0))
                batch = _take_unread(builder.build(), unread)
                for event in builder.events:
                    self._handle_event(topic, event, unread)
                self._unassign(topic, assigned - unread.keys())
                assigned = set(unread)
                if batch.num_rows:
                    yield batch
        finally:
            self._unassign(topic, assigned)

    def _unassign(self, topic: str, partitions: set[int]) -> None:
        if partitions and not self._is_closed:
            self._consumer.incremental_unassign([TopicPartition(topic, number) for number in partitions])

    def _next_message(self, topic: str, unread: Mapping[int, OffsetRange]) -> Any:
        """Wait for one record or event, and return it."""
        deadline = time.monotonic() + self._stall_s
        positions = None
        while True:
            self._check_usable(topic)
            message = self._consumer.poll(_POLL_S)
            if message is not None and not _is_about_group(message):
                return message
            if time.monotonic() > deadline:
                waiting = min(unread.values())
                raise TopicError(
                    f"cannot read {topic}/{waiting.partition}: offset {waiting.start} did not arrive in {self._stall_s:g} s: "
                    f"check the partition's leader with `loggos topic show {topic}`"
                )
            # Skipping aborted transactions is progress too, which shows only in the consumer's positions.
            previous = positions
            positions = [one.offset for one in self._consumer.position([TopicPartition(topic, number) for number in unread])]
            if positions != previous:
                deadline = time.monotonic() + self._stall_s

    def _handle_event(self, topic: str, event: Any, unread: dict[int, OffsetRange]) -> None:
        """Finish the range that an end-of-partition event completes, or raise the error that the event reports."""
        code = event.error().code()
        rest = unread.get(event.partition())
        if code == KafkaError._PARTITION_EOF:
            if rest is not None and event.offset() >= rest.end:
                del unread[rest.partition]
        elif code in (KafkaError._AUTO_OFFSET_RESET, KafkaError.OFFSET_OUT_OF_RANGE):
            if rest is not None:
                missing = OffsetsMissing(
                    f"cannot read {topic}/{rest.partition} from offset {rest.start}: "
                    "retention has deleted it, or the topic was created again"
                )
                missing.unread = rest
                raise missing
        elif not _is_about_group(event):
            raise self._failure(topic, event.error())

    def _check_usable(self, topic: str) -> None:
        if self._cancelled.is_set():
            raise ReadCancelled(f"reading topic {topic} was cancelled")
        if self._errors.rejection:
            raise TopicError(f"cannot read topic {topic}: {self._errors.rejection}")

    def _failure(self, topic: str, error: Any) -> TopicError:
        if error.code() in _MISSING:
            return UnknownTopic(f"there is no topic {topic}: `loggos topic ls` lists them")
        if error.code() == KafkaError.TOPIC_AUTHORIZATION_FAILED:
            advice = ask_for_grant(self._user, "topics", topic, "read")
            return TopicError(f"cannot read topic {topic}: permission denied: {advice}")
        return TopicError(f"cannot read topic {topic} at {self._servers}: {self._errors.distrust or error.str()}")


def _is_about_group(message: Any) -> bool:
    """Return whether the message reports the denied lookup of a coordinator, which this consumer never needs."""
    error = message.error()
    return error is not None and error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED


class _BatchBuilder:
    """Collects the fields of librdkafka's messages, column by column. `events` has the messages that are not records."""

    def __init__(self, headers: bool, unused: Collection[str] = ()) -> None:
        self.events: list[Any] = []
        self._schema = SCHEMA_WITH_HEADERS if headers else SCHEMA
        self._columns: dict[str, list[Any]] = {name: [] for name in self._schema.names if name not in unused}
        self._size_bytes = 0

    @property
    def is_full(self) -> bool:
        """Whether the batch has reached one of its limits."""
        return len(self._columns["offset"]) >= BATCH_RECORDS or self._size_bytes >= BATCH_BYTES

    def add(self, messages: list[Any]) -> bool:
        """Add messages, and return whether there were any."""
        records = messages
        if any(map(Message.error, messages)):
            self.events += [message for message in messages if message.error() is not None]
            records = [message for message in messages if message.error() is None]
        for name in self._columns.keys() & {"partition", "offset", "key", "value"}:
            self._columns[name] += map(getattr(Message, name), records)
        if "time" in self._columns:
            self._columns["time"] += map(itemgetter(1), map(Message.timestamp, records))
        if "headers" in self._columns:
            self._columns["headers"] += map(_headers_of, records)
        if records:  # A message's length is its value's. One key stands for all, because measuring each would slow every read.
            self._size_bytes += sum(map(len, records)) + len(records) * len(records[-1].key() or b"")
        return bool(messages)

    def build(self) -> pa.RecordBatch:
        """Return the records as a batch."""
        count = len(self._columns["offset"])
        columns = {field.name: pa.nulls(count, field.type) for field in self._schema if field.name not in self._columns}
        if "time" in self._columns:
            times_ms = pa.array(self._columns["time"], pa.int64()).to_numpy()
            is_absurd = (times_ms < 0) | (times_ms > _TIME_MS_MAX)
            columns["time"] = pa.array(times_ms * 1000, SCHEMA.field("time").type, mask=is_absurd)
        return pa.RecordBatch.from_pydict(self._columns | columns, self._schema)


def _headers_of(record: Any) -> Any:
    try:
        return headers_of(record)
    except TopicError:
        return [("(a header's name is not UTF-8)", None)]


def _take_unread(batch: pa.RecordBatch, unread: dict[int, OffsetRange]) -> pa.RecordBatch:
    """Return the rows of `batch` that are inside the `unread` ranges. Advance those ranges, and remove the finished ones."""
    partitions = batch["partition"].to_numpy()
    offsets = batch["offset"].to_numpy()
    is_wanted = np.zeros(batch.num_rows, bool)
    for number in np.flatnonzero(np.bincount(partitions)).tolist():
        if (rest := unread.pop(number, None)) is None:
            continue
        in_partition = partitions == number
        is_wanted |= in_partition & (offsets < rest.end)
        following = int(offsets[in_partition][-1]) + 1
        if following < rest.end:
            unread[number] = rest._replace(start=following)
    return batch if is_wanted.all() else batch.filter(is_wanted)
