"""Reads a topic record by record, alone or as a member of a group.

In a group, a record counts as processed when the next one is requested: if the program ends in between, the record is delivered
again. Offsets are committed every few seconds and on close. A member takes one record at a time from librdkafka, because it must
poll regularly to stay in its group. A reader without a group takes the records that have arrived in batches. So does a member
whose caller is quick and asks for that: a whole batch then counts as processed when a record after it is requested.

The reader periodically checks the topic's id and partition count. Partitions that are added later, and a topic that is created
again, are read from their beginning even with `start="latest"`, because all their records are newer than the reader.
"""

from __future__ import annotations

import itertools
import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from loggos.base.errors import ClientError
from loggos.client.streams.librdkafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    Message,
    TopicPartition,
    headers_of,
    new_client,
)
from loggos.client.streams.lookup import LOOKUP_S, LookupTimeout, TopicLookup, TopicState
from loggos.client.streams.records import Record, TopicError
from loggos.client.value_codec import ValueCodec
from loggos.security.denials import kafka_advice

STARTS: Final = {"earliest": OFFSET_BEGINNING, "latest": OFFSET_END}
WAIT_S: Final = 0.2  # how soon a waiting reader notices that it is closed
METADATA_S: Final = 30.0  # how long the brokers may take to answer at the start
JOIN_S: Final = 15.0  # a read does not time out before it has fetched from each of its partitions, or this time has passed
BACKLOG_S: Final = 15.0  # how long after its time-out a read still waits for records that are known to be stored
# How often the topic's id is checked while records arrive. This is below librdkafka's pause after a failed fetch (0.5 s), so the
# first record of a re-created topic is always checked.
RECORD_CHECK_S: Final = 0.4
IDLE_CHECK_S: Final = 2.0
CHECK_TIMEOUT_S: Final = 2.0
CHECK_BACKOFF_S: Final = 10.0  # the pause after an id check timed out, so that checks do not delay arriving records
BATCH_RECORDS_MAX: Final = 1_000  # a batch never waits for records, so librdkafka's queue also bounds its bytes
FULL_QUEUE_PAUSE_MS: Final = 20  # a fast reader empties the queue long before librdkafka's default of a second ends
_TIMESTAMP_MS_MAX: Final = 253_402_300_799_999  # the end of the year 9999, where datetime ends
_TRANSIENT: Final = (
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError.UNKNOWN_TOPIC_ID,
    KafkaError._UNKNOWN_TOPIC,
    KafkaError._UNKNOWN_PARTITION,
    KafkaError._PARTITION_EOF,
    KafkaError._TRANSPORT,
    KafkaError._TIMED_OUT,
)
_numbers = itertools.count()
_logger = logging.getLogger("loggos.client")


class TopicReader[T]:
    """Reads the records of a Kafka topic one at a time, as a member of the consumer `group` or, without one, from all partitions.

    Without a group, no offsets are committed. `start` ("earliest" or "latest") applies where there is no committed offset.

    The constructor does no I/O. `interrupt` and `close` may be called from any thread.
    """

    def __init__(
        self,
        servers: Callable[[], str],
        topic: str,
        codec: ValueCodec[T],
        group: str | None,
        start: str,
        settings: Mapping[str, Any],
        in_batches: bool = False,
    ) -> None:
        if group == "":  # librdkafka would abort the process
            raise ClientError("the consumer group is empty: name one, or pass None to read without a group")
        if start not in STARTS:
            raise ClientError(f"invalid start {start!r}: use 'earliest' or 'latest'")
        self._topic = topic
        self._codec = codec
        self._group = group
        self._start = start
        self._settings = settings
        self._in_batches = in_batches or group is None
        self._closed = threading.Event()
        self._lock = threading.Lock()
        self._lookup = TopicLookup(servers, settings, self._closed)
        self._consumer: Any = None
        self._state: TopicState | None = None  # of the topic that the consumer reads
        self._old_partitions = 0  # how many existed when reading began
        self._checked_at = 0.0
        self._assigned_at = 0.0
        self._first_fetch_deadline = 0.0
        self._unfetched: set[int] | None = None  # partitions that have not answered yet; None until they are assigned
        self._end_offsets: dict[int, int] = {}  # by partition: where the consumer last reached the end
        self._has_warned = False  # whether unreachable brokers have been logged
        self._batch: deque[Any] = deque()  # the messages that the caller gets next
        self._failure: KafkaException | None = None  # the error that followed them
        self._last: Any = None  # the message that `next` returned last
        self._to_store: dict[int, Any] = {}  # in a group: the last message of each partition in the batch

    def next(self, timeout: float | None, is_last_wait: bool = True) -> Record[T] | None:
        """Return the next record, or None if none arrives within `timeout` seconds or the reader is closed.

        `is_last_wait` means that the caller stops reading on None. The wait is then extended while the brokers are known to have
        records that have not been fetched yet.
        """
        with self._lock:
            if not self._advance(timeout, is_last_wait):
                return None
            message = self._batch.popleft()
            record = self._record(message)
            self._last = message
            return record

    def next_values(self, timeout: float | None) -> list[bytes | None]:
        """Wait as `next` does, and return the stored values of a batch of records, or an empty list."""
        with self._lock:
            if not self._advance(timeout, is_last_wait=True):
                return []
            values = list(map(Message.value, self._batch))
            self._batch.clear()
            return values

    @property
    def has_next(self) -> bool:
        """Whether `next` has a record at hand, and will not wait."""
        return bool(self._batch)

    def interrupt(self) -> None:
        """Make a call of `next` that is blocked in another thread return None. This method does not wait for that."""
        self._closed.set()

    def close(self) -> None:
        """Commit the processed records' offsets and leave the consumer group.

        The record returned last does not count as processed.
        """
        self.interrupt()
        with self._lock:
            self._close_consumer()
            self._lookup.close()

    def headers(self) -> list[tuple[str, bytes | None]]:
        """Return the headers of the record that `next` returned last. There are none if a name is not UTF-8."""
        try:
            return headers_of(self._last) or []
        except TopicError:
            return []

    def _advance(self, timeout: float | None, is_last_wait: bool) -> bool:
        """If no record is left, count the batch as processed and wait for another. Return whether there is a record."""
        if self._batch:
            return not self._closed.is_set()
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        try:
            if self._failure is not None:
                raise self._failure
            if self._consumer is None and not self._start_consumer(deadline):
                return False
            self._store_offsets()
            self._batch.extend(self._next_batch(deadline, is_last_wait))
            if self._group is not None:
                self._to_store = {message.partition(): message for message in self._batch}
        except KafkaException as error:
            user = self._settings.get("sasl.username", "")
            advice = kafka_advice(error.args[0].name(), "read", user=user, topic=self._topic, group=self._group or "")
            raise TopicError(f"{self._topic} cannot be read: {error.args[0].str()}{advice}") from None
        return bool(self._batch)

    def _next_batch(self, deadline: float, is_last_wait: bool) -> list[Any]:
        has_backlog = False
        while not self._closed.is_set():
            left_s = WAIT_S if self._is_awaiting_first_fetch() else deadline - time.monotonic()
            consumer = self._consumer
            message = consumer.poll(WAIT_S if has_backlog else max(min(WAIT_S, left_s), 0.0))
            records = self._batch_from(message) if message is not None and self._is_record(message) else []
            has_timed_out = message is None and left_s <= 0
            self._check_topic(RECORD_CHECK_S if records or has_timed_out else IDLE_CHECK_S)
            if records and consumer is self._consumer:
                return records
            if has_timed_out and not self._is_awaiting_first_fetch():
                has_backlog = is_last_wait and self._has_backlog()
                if not has_backlog:
                    break
                if time.monotonic() > deadline + BACKLOG_S:
                    _logger.warning("a read of %s timed out before its last record: the brokers are not responding", self._topic)
                    break
        return []

    def _batch_from(self, first: Any) -> list[Any]:
        """Return the record `first` and, when reading in batches, those that have arrived after it, up to the first error."""
        records = [first]
        if not self._in_batches:
            return records
        messages = self._consumer.consume(BATCH_RECORDS_MAX - 1, 0)
        if not self._unfetched and not any(map(Message.error, messages)):
            return [first, *messages]
        try:
            for message in filter(self._is_record, messages):
                records.append(message)  # those before an error are kept
        except KafkaException as error:
            self._failure = error
        return records

    def _has_backlog(self) -> bool:
        """Return whether the consumer's position in some partition is below the last known high watermark. This does no I/O.

        An empty poll does not prove that all records were read: librdkafka pauses fetching whenever its queue is full.
        """
        for position in self._consumer.position(self._consumer.assignment()):
            # With an open transaction, the readable records end below the high watermark.
            has_reached_end = position.offset <= self._end_offsets.get(position.partition, -1)
            if not has_reached_end:
                _, high_watermark = self._consumer.get_watermark_offsets(position, cached=True)
                if position.offset < high_watermark:
                    return True
        return False

    def _is_awaiting_first_fetch(self) -> bool:
        """Return whether the Kafka consumer has yet to receive its partition assignment, or to fetch from an assigned partition.

        After 15 s of such waiting this returns False, so that a read can time out.
        """
        is_waiting = self._unfetched is None or bool(self._unfetched)
        return is_waiting and time.monotonic() < self._first_fetch_deadline

    def _await_first_fetch(self, partitions: set[int] | None) -> None:
        """Extend the timeout of a topic read by up to 15 s, until the Kafka consumer has fetched from each of `partitions`.

        None stands for the partitions that the consumer group is about to assign.
        """
        self._unfetched = partitions
        self._first_fetch_deadline = time.monotonic() + JOIN_S

    def _is_record(self, message: Any) -> bool:
        """Return True if a polled message is a record, and False if it is an error event that the consumer recovers from.

        Raises KafkaException for any other error.
        """
        error = message.error()
        if self._unfetched and (error is None or error.code() == KafkaError._PARTITION_EOF):
            self._unfetched.discard(message.partition())
        if error is None:
            return True
        if error.code() == KafkaError._PARTITION_EOF:
            self._end_offsets[message.partition()] = message.offset()
        elif error.code() == KafkaError._MAX_POLL_EXCEEDED:
            hint = "process records faster, or raise the setting max.poll.interval.ms"
            _logger.warning("a reader of %s rejoins group %s, and records may be redelivered: %s", self._topic, self._group, hint)
            self._await_first_fetch(None)
        elif error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED and self._group is None:
            pass  # librdkafka looks for the coordinator of a placeholder group, which the user needs no right on
        elif not error.retriable() and error.code() not in _TRANSIENT:
            raise KafkaException(error)
        return False

    def _record(self, message: Any) -> Record[T]:
        data = message.value()
        try:
            value: Any = None if data is None else self._codec.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            where = f"record {message.offset()} of {self._topic}/{message.partition()}"
            raise TopicError(f"{where} does not match the type: {error}: read it with kind=bytes to see it") from None
        at = datetime.fromtimestamp(min(max(message.timestamp()[1], -1), _TIMESTAMP_MS_MAX) / 1000, UTC)
        raw_key = message.key()
        key = None if raw_key is None else raw_key.decode("utf-8", "backslashreplace")  # Different keys stay different.
        return Record(value, key, message.partition(), message.offset(), at, raw_key, data is None)

    def _store_offsets(self) -> None:
        for message in self._to_store.values():
            try:
                self._consumer.store_offsets(message=message)
            except KafkaException as error:
                if error.args[0].code() not in (KafkaError._STATE, KafkaError._UNKNOWN_PARTITION):  # the partition was revoked
                    raise
        self._to_store = {}

    # --- the consumer --------------------------------------------------------------------------------------------------------

    def _start_consumer(self, deadline: float) -> bool:
        """Wait for the topic's metadata, create the Kafka consumer, and return True.

        Return False if the reader is closed first or, when reading in a consumer group, if no broker responds by `deadline`.
        """
        began = time.monotonic()
        for attempt in itertools.count():
            if self._closed.wait(WAIT_S if attempt else 0.0):
                return False
            try:
                state = self._lookup.state(self._topic)
                break
            except LookupTimeout as error:
                if self._group is None and time.monotonic() - began > METADATA_S:
                    raise
                if not self._has_warned and not self._closed.is_set():
                    self._has_warned = True
                    _logger.warning("a reader of %s is waiting for the brokers: %s", self._topic, error)
                if self._group is not None and time.monotonic() > deadline:
                    return False
        if state is None and self._group is None:
            raise TopicError(f"{self._topic} cannot be read: the topic does not exist: create it, or send to it first")
        self._old_partitions = 0 if state is None else state.partitions
        self._open(state)
        return True

    def _open(self, state: TopicState | None) -> None:
        own = {
            "group.id": self._group if self._group is not None else f"loggos-{next(_numbers)}",
            "auto.offset.reset": "earliest" if self._group is None else self._start,
            "enable.auto.commit": self._group is not None,
            "enable.auto.offset.store": False,
            "fetch.queue.backoff.ms": FULL_QUEUE_PAUSE_MS,
            "error_cb": self._lookup.errors,
        }
        needed = {"enable.partition.eof": True}  # shows that the first fetch from an empty partition was answered
        self._consumer = new_client(Consumer, self._lookup.servers, {**own, **self._settings, **needed})
        self._state = state
        self._failure = None
        self._end_offsets.clear()
        self._checked_at = time.monotonic()
        if self._group is not None:
            self._consumer.subscribe([self._topic], on_assign=self._on_assign)
            self._await_first_fetch(set() if state is None else None)
        elif state is not None:
            with suppress(KafkaException):  # An assignment whose leaders are unknown waits half a second for its offsets.
                self._consumer.list_topics(self._topic, timeout=WAIT_S)
            self._assign(range(state.partitions))

    def _assign(self, numbers: range) -> None:
        starts = [STARTS[self._start] if number < self._old_partitions else OFFSET_BEGINNING for number in numbers]
        assignment = [TopicPartition(self._topic, number, start) for number, start in zip(numbers, starts, strict=True)]
        self._consumer.incremental_assign(assignment)
        self._await_first_fetch(set(numbers))

    def _on_assign(self, consumer: Any, assignment: list[Any]) -> None:
        """Handle a partition assignment. With `start="latest"`, commit the starting offset of each partition that has none.

        Otherwise each later rebalance would jump to the end again, and skip the records that had arrived meanwhile.
        """
        self._assigned_at = time.monotonic()
        self._unfetched = {position.partition for position in assignment}
        if self._start != "latest" or not assignment:
            return
        try:
            fresh = [position.partition for position in consumer.committed(assignment, LOOKUP_S) if position.offset < 0]
            old = [TopicPartition(self._topic, number, OFFSET_END) for number in fresh if number < self._old_partitions]
            starts = [TopicPartition(self._topic, number, 0) for number in fresh if number >= self._old_partitions]
            starts += consumer.offsets_for_times(old, LOOKUP_S) if old else []
            if starts:
                consumer.commit(offsets=starts, asynchronous=False)
        except KafkaException as error:
            _logger.warning("group %s could not commit its start in %s: %s", self._group, self._topic, error.args[0].str())

    def _check_topic(self, max_age_s: float) -> None:
        """Adapt the consumer if the topic has gained partitions, or was deleted and re-created.

        Does nothing if the last check was less than `max_age_s` seconds ago.
        """
        if time.monotonic() - self._checked_at < max_age_s:
            return
        try:
            state = self._lookup.state(self._topic, CHECK_TIMEOUT_S)
        except LookupTimeout:
            self._checked_at = time.monotonic() + CHECK_BACKOFF_S
            return
        has_rebalanced = self._assigned_at > self._checked_at  # then the group has probably seen the change before this check
        self._checked_at = time.monotonic()
        known = self._state
        if state is None or state == known:
            return
        if known is not None and state.id != known.id:
            self._start_over(state)
            return
        if known is not None and state.partitions < known.partitions:
            return  # the answer of a broker that lags
        self._state = state
        if self._group is not None:
            self._await_first_fetch(self._unfetched if has_rebalanced else None)
            return
        assert known is not None
        self._consumer.list_topics(self._topic, timeout=METADATA_S)
        self._assign(range(known.partitions, state.partitions))

    def _start_over(self, state: TopicState) -> None:
        _logger.warning("topic %s was deleted and created again: reading it from its beginning", self._topic)
        own = [position.partition for position in self._consumer.assignment() if position.partition < state.partitions]
        if self._group is not None and own:
            # Offsets are committed by topic name, so those of the deleted topic must be overwritten.
            starts = [TopicPartition(self._topic, number, 0) for number in own]
            with suppress(KafkaException):  # a member that has lost its partitions commits nothing on close either
                self._consumer.store_offsets(offsets=starts)
                self._consumer.commit(offsets=starts, asynchronous=False)
        self._close_consumer()
        self._old_partitions = 0
        self._open(state)

    def _close_consumer(self) -> None:
        if self._consumer is not None:
            self._consumer.close()
            self._consumer = None
