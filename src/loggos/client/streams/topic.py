"""`Topic` and `AsyncTopic`: sending and reading typed values over Kafka's protocol."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from functools import cached_property
from typing import Any, Final

from loggos.base.errors import ClientError, LoggosError
from loggos.client.streams.reader import IDLE_CHECK_S, TopicReader
from loggos.client.streams.records import NotSent, Record, Sent, TopicError
from loggos.client.streams.sender import FLUSH_S, RawRecord, RecordSender, RouteDelivery, TopicRoute
from loggos.client.timeouts import parse_timeout
from loggos.client.value_codec import ValueCodec
from loggos.security.kafka_settings import missing_route
from loggos.security.profile import Profile

TOPIC_IN_FLIGHT_MAX: Final = 50_000  # unacknowledged records of one send_all; librdkafka queues twice as many
OFFER_BYTES: Final = 64 << 10  # of the values that are encoded before they are queued together
OFFER_RECORDS: Final = 1_000  # the same in records; other threads wait about a millisecond for them
Key = str | bytes
PARTITIONERS: Final = {"crc32": "consistent_random", "murmur2": "murmur2_random"}  # ours → librdkafka's
RETRY_S: Final = 0.005  # how soon a record is offered again
TURN_S: Final = 0.005  # how long `send_all` runs before other tasks get a turn
DELIVERY_TIMEOUT_MS: Final = 300_000  # librdkafka's default
CLOSE_READER_S: Final = 5.0  # how long a task waits for its reader to leave the group; a thread finishes the rest


class BrokerAccess:
    """The Kafka bootstrap servers, producers and librdkafka `settings` that all topics of one client share.

    If `servers` is empty, `find()` is called to discover them when they are needed.
    """

    def __init__(
        self,
        servers: str,
        find: Callable[[], str],
        settings: Mapping[str, Any],
        sender: Any = RecordSender,
        profile: Profile | None = None,
    ) -> None:
        self._profile = profile
        self._has_route = False
        self.settings = dict(settings)
        self._given = servers
        self._find = find
        self._found: tuple[str, ...] = ()
        self._sender_class = sender
        self._sender: RecordSender | None = None
        self._closed_reason = ""
        self._lock = threading.Lock()

    def servers(self) -> str:
        """Return the Kafka bootstrap servers: the configured ones, or else all that were discovered so far.

        Discovery blocks. It asks the connected ZooKeeper server on every call, because a broker that was found earlier may be
        down. Raises TopicError if the brokers are reachable only through the profile's SSH destinations.
        """
        servers = self._given or self._discover()
        reason = None if self._has_route else missing_route(self._profile, servers)
        if reason:
            raise TopicError(reason)
        self._has_route = True
        return servers

    def _discover(self) -> str:
        try:
            found = self._find()
        except LoggosError:
            if not self._found:
                raise
            found = ""
        self._found = tuple(dict.fromkeys(filter(None, (found, *self._found))))
        if not self._found:
            hint = "pass the brokers as connect(…, kafka='host:9092'), or add [streams] to the nodes' configuration"
            raise ClientError(f"the server reports no Kafka listener: {hint}")
        return ",".join(self._found)

    def sender(self) -> RecordSender:
        """Return the object that manages the Kafka producers of all topics, creating it on first use.

        Raises TopicError once closed.
        """
        with self._lock:
            if self._closed_reason:
                raise TopicError(f"cannot send: {self._closed_reason}")
            if self._sender is None:
                self._sender = self._sender_class(self.servers)
            return self._sender

    def close(self, timeout_s: float = FLUSH_S, rejection: str = "") -> None:
        """Wait up to `timeout_s` for the records in flight, then stop the producers. A `rejection` becomes their error."""
        with self._lock:
            self._closed_reason = self._closed_reason or rejection or "the cluster is closed"
        if self._sender is not None:
            self._sender.rejection = self._sender.rejection or rejection
            self._sender.close(timeout_s)


class _BaseTopic[T]:
    """The implementation that `Topic` and `AsyncTopic` share."""

    def __init__(
        self,
        brokers: BrokerAccess,
        name: str,
        kind: Any,
        partitioner: str | None = None,
        settings: Mapping[str, Any] | None = None,
    ) -> None:
        """Internal: use `Cluster.topic` to get a topic."""
        if partitioner is not None and partitioner not in PARTITIONERS:
            raise ClientError(f"unknown partitioner {partitioner!r}: use 'crc32' (librdkafka) or 'murmur2' (Java, kafka-python)")
        self.name = name
        self._brokers = brokers
        self._codec: ValueCodec[T] = ValueCodec(kind)
        self._own_settings = dict(settings or {})
        if partitioner is not None:
            self._own_settings["partitioner"] = PARTITIONERS[partitioner]

    @cached_property
    def _settings(self) -> dict[str, Any]:
        return {**self._brokers.settings, **self._own_settings}

    @cached_property
    def _sender(self) -> RecordSender:
        return self._brokers.sender()

    @cached_property
    def _route(self) -> TopicRoute:
        return self._sender.route(self.name, self._settings)

    def _encode(self, value: T, key: Key | None) -> tuple[bytes | None, bytes]:
        return _key_bytes(key), self._codec.encode_unbounded(value)

    def _batches(self, values: Iterable[T], key: Callable[[T], Key] | None) -> Iterator[list[RawRecord]]:
        """Encode the values. Those of an iterator come one at a time, because it may block before the next."""
        count_max = OFFER_RECORDS if isinstance(values, Sequence) else 1
        records: list[RawRecord] = []
        size = 0
        try:
            for value in values:
                record = self._encode(value, None if key is None else key(value))
                records.append(record)
                size += len(record[1])
                if len(records) >= count_max or size >= OFFER_BYTES:
                    yield records
                    records = []
                    size = 0
        except Exception:
            yield records  # The values before a faulty one are sent, wherever the batch began.
            raise
        yield records

    def _pending_max(self, delivery: RouteDelivery) -> int | None:
        """Return how many records may be unacknowledged when `send_all` sends the next ones, or None if it need not wait.

        That is 0 after a record that is probably too large, so that no later record is written if this one is rejected.
        A full window drains by half, because waking for each acknowledgement would cost more than the record.
        """
        if delivery.is_last_doubtful:
            return 0
        return TOPIC_IN_FLIGHT_MAX // 2 if delivery.offered - delivery.acknowledged >= TOPIC_IN_FLIGHT_MAX else None

    def _check_waiting(self, began: float, timeout_s: float | None) -> None:
        """Raise NotSent if a record has waited `timeout_s` seconds, since `began`, for a place in the Kafka producer's queue.

        If `timeout_s` is None, the producer's `delivery.timeout.ms` applies.
        """
        if timeout_s is None:
            settings = self._settings
            timeout_s = float(settings.get("delivery.timeout.ms", settings.get("message.timeout.ms", DELIVERY_TIMEOUT_MS))) / 1000
            if not timeout_s:  # librdkafka's "for ever"
                return
        if time.monotonic() - began >= timeout_s:
            raise self._timed_out(timeout_s)

    def _timed_out(self, timeout_s: float | None) -> NotSent:
        reason = self._route.delay_reason or "check that its brokers are running"
        return NotSent(f"a record for {self.name} was not acknowledged in {timeout_s:g} s: {reason}")

    def _reader(self, group: str | None, start: str, in_batches: bool = False) -> TopicReader[T]:
        return TopicReader(self._brokers.servers, self.name, self._codec, group, start, self._settings, in_batches)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"


def _key_bytes(key: Key | None) -> bytes | None:
    if key is None or isinstance(key, bytes):
        return key
    if not isinstance(key, str):
        raise ClientError(f"a key must be str or bytes, not {type(key).__name__}")
    return key.encode()


def _tombstone_key(key: Key) -> bytes | None:
    if key is None:
        raise ClientError("a tombstone needs the key that it deletes")
    return _key_bytes(key)


class Topic[T](_BaseTopic[T]):
    """A Kafka topic with values of one type. `Cluster.topic` returns one, and threads may share it.

    orders = cluster.topic("orders", Order)
    orders.send(Order("c7", 3), key="c7")  # Sent(partition=2, offset=41)
    for record in orders.read(group="billing"):  # at least once, and in order for each key
        bill(record.value)
    """

    def send(self, value: T, *, key: Key | None = None, timeout: float | None = 30.0) -> Sent:
        """Send one record, wait until it is acknowledged, and return its partition and offset.

        Records with the same `key` go to the same partition and keep their order. `timeout` is in seconds, and None means no
        limit beyond librdkafka's `delivery.timeout.ms`.

        Raises `NotSent` if the outcome is unknown after the timeout, `TopicError` if the record was rejected, and `ClientError`
        if the value or the key cannot be serialized.
        """
        return self._send(*self._encode(value, key), parse_timeout(timeout))

    def send_tombstone(self, key: Key, *, timeout: float | None = 30.0) -> Sent:
        """Send a record without a value, which deletes `key` from a compacted topic. Returns and raises as `send` does."""
        return self._send(_tombstone_key(key), None, parse_timeout(timeout))

    def send_all(self, values: Iterable[T], *, key: Callable[[T], Key] | None = None) -> int:
        """Send `values` in batches, wait until all are acknowledged, and return their number.

        `key` is a function that returns a value's key. At the first failure the call stops, waits for the records in flight, and
        raises a `TopicError` whose `index` is the position of the failed value.
        """
        return self._send_batches(self._batches(values, key))

    def read(
        self, group: str | None = None, *, start: str = "earliest", timeout: float | None = None
    ) -> Generator[Record[T]]:
        """Yield the topic's records as `Record` objects, in order within each partition.

        - `group`: the consumer group. Its members share the partitions and resume at the committed offsets. A record counts as
          processed when the next one is requested, so delivery is at least once. Without a group, all partitions are read and
          nothing is committed.
        - `start`: "earliest" or "latest". It applies where there is no committed offset.
        - `timeout`: stop after this many seconds without a record; None means never. The wait is extended by up to 15 s while the
          reader joins its group, or while stored records are still being fetched.

        Raises `TopicError` if a value does not match the topic's type or the brokers reject the read. Without a group it also
        does so if the topic does not exist, or if no broker responds within 30 s.
        """
        seconds = parse_timeout(timeout)
        reader = self._reader(group, start)
        try:
            while (record := reader.next(seconds)) is not None:
                yield record
        finally:
            reader.close()

    def _send_batches(self, batches: Iterable[list[RawRecord]]) -> int:
        delivery = RouteDelivery(self._route)
        for records in batches:
            while records and delivery.error is None:
                try:
                    self._enqueue(delivery, records, None)
                except TopicError as error:
                    delivery.refuse(error)
                    break
                pending_max = self._pending_max(delivery)
                if pending_max is not None:
                    delivery.finished(pending_max).result()
            if delivery.error is not None:
                break
        delivery.finished().result()
        return delivery.count()

    def _send(self, key: bytes | None, value: bytes | None, timeout_s: float | None) -> Sent:
        began = time.monotonic()
        delivery = RouteDelivery(self._route)
        self._enqueue(delivery, [(key, value)], timeout_s)
        if not wait([delivery.finished()], None if timeout_s is None else max(began + timeout_s - time.monotonic(), 0.0)).done:
            raise self._timed_out(timeout_s)
        return delivery.position()

    def _enqueue(self, delivery: RouteDelivery, records: list[RawRecord], timeout_s: float | None) -> None:
        began = time.monotonic()
        while not self._sender.offer(delivery, records, began):
            self._check_waiting(began, timeout_s)
            time.sleep(RETRY_S)


async def _next_record[T](reader: TopicReader[T], thread: ThreadPoolExecutor, timeout_s: float | None) -> Record[T] | None:
    """Return `reader.next()`, run in `thread`, or None if no record arrives within `timeout_s` seconds.

    The wait is split into short calls, because the interpreter joins the thread at exit and would hang on a long one.
    """
    loop = asyncio.get_running_loop()
    deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
    while True:
        left_s = max(deadline - time.monotonic(), 0.0)
        is_last_wait = left_s <= IDLE_CHECK_S
        record = await loop.run_in_executor(thread, reader.next, min(left_s, IDLE_CHECK_S), is_last_wait)
        if record is not None or is_last_wait:
            return record


class AsyncTopic[T](_BaseTopic[T]):
    """The asyncio counterpart of `Topic`. `AsyncCluster.topic` returns one.

    No method blocks the event loop. A cancelled send may still be written, and does not affect later sends.
    """

    async def send(self, value: T, *, key: Key | None = None, timeout: float | None = None) -> Sent:  # noqa: ASYNC109
        """Send one record and return its partition and offset, as `Topic.send` does. There is no timeout by default."""
        return await self._send(*self._encode(value, key), parse_timeout(timeout))

    async def send_tombstone(self, key: Key, *, timeout: float | None = None) -> Sent:  # noqa: ASYNC109
        """Send a record without a value, which deletes `key` from a compacted topic. There is no timeout by default."""
        return await self._send(_tombstone_key(key), None, parse_timeout(timeout))

    async def send_all(self, values: Iterable[T], *, key: Callable[[T], Key] | None = None) -> int:
        """Send `values` in batches and return their number. The arguments and exceptions are those of `Topic.send_all`."""
        delivery = RouteDelivery(self._route)
        yielded_at = time.monotonic()
        for records in self._batches(values, key):
            while records and delivery.error is None:
                try:
                    await self._enqueue(delivery, records)
                except TopicError as error:
                    delivery.refuse(error)
                    break
                pending_max = self._pending_max(delivery)
                if pending_max is not None:
                    await asyncio.wrap_future(delivery.finished(pending_max))
            if delivery.error is not None:
                break
            if time.monotonic() - yielded_at > TURN_S:
                await asyncio.sleep(0)
                yielded_at = time.monotonic()
        await asyncio.wrap_future(delivery.finished())
        return delivery.count()

    async def read(
        self,
        group: str | None = None,
        *,
        start: str = "earliest",
        timeout: float | None = None,  # noqa: ASYNC109  # it limits the wait for each record, not the whole read
    ) -> AsyncGenerator[Record[T]]:
        """Yield the topic's records for `async for`. The arguments and exceptions are those of `Topic.read`."""
        seconds = parse_timeout(timeout)
        reader = self._reader(group, start)
        loop = asyncio.get_running_loop()
        thread = ThreadPoolExecutor(1, "loggos-topic-reader")  # waiting readers would use up the loop's default executor
        try:
            while (record := await _next_record(reader, thread, seconds)) is not None:
                yield record
        finally:
            reader.interrupt()
            closing = loop.run_in_executor(thread, reader.close)
            thread.shutdown(wait=False)
            await asyncio.wait([closing], timeout=CLOSE_READER_S)

    async def _send(self, key: bytes | None, value: bytes | None, timeout_s: float | None) -> Sent:
        try:
            async with asyncio.timeout(timeout_s):
                delivery = RouteDelivery(self._route)
                await self._enqueue(delivery, [(key, value)])
                await asyncio.wrap_future(delivery.finished())
                return delivery.position()
        except TimeoutError:
            raise self._timed_out(timeout_s) from None

    async def _enqueue(self, delivery: RouteDelivery, records: list[RawRecord]) -> None:
        began = time.monotonic()
        async with self._route.order_lock:
            while not self._sender.offer(delivery, records, began):
                self._check_waiting(began, None)
                await asyncio.sleep(RETRY_S)
