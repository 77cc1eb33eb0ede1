"""Manages the Kafka producers of one client. `RecordSender.offer` never blocks, so threads and event loops can share it.

Topics with equal settings share one idempotent producer. A maintenance thread does all the slow work:

- Before a topic's first record is sent, it finds the brokers, the topic's id and its max.message.bytes. librdkafka does not split
  a batch that a broker rejects as too large, so the batch size has to fit the topic.
- Before a record is refused as too large, it reads max.message.bytes again, which may have been raised. The record is not sent,
  because uploading it could outlast the request's timeout, and librdkafka would then retry it for minutes.
- It replaces a producer that had a fatal error, or one of whose topics was deleted. No record is accepted for that producer
  meanwhile, which keeps the order. Records that could not reach the deleted topic are sent again, before any other. Every other
  record that the old producer did not deliver fails with NotSent, because it may have been written.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from types import MethodType
from typing import Any, Final

from loggos.base.errors import LoggosError
from loggos.base.limits import KAFKA_RECORD_BYTES_MAX
from loggos.client.streams.delivery import Delivery
from loggos.client.streams.librdkafka import BATCH_BYTES, KafkaError, KafkaException, Producer, new_client
from loggos.client.streams.lookup import LookupTimeout, TopicLookup
from loggos.client.streams.records import NotSent, TopicError
from loggos.security.denials import kafka_advice

POLL_S: Final = 0.1
CONNECT_S: Final = 0.5  # how long a new producer may wait for metadata before it takes records
CHECK_S: Final = 2.0  # how often the id of a topic with unacknowledged records is checked
FLUSH_S: Final = 30.0  # how long closing or replacing a producer waits for its records
GRACE_S: Final = 3.0  # how long replacing a producer waits for records whose topic was deleted
REQUEST_AGE_MAX_S: Final = 1.0  # a topic's metadata is looked up only if a caller tried to send this recently
BATCH_OVERHEAD_BYTES: Final = 100  # the headers of a batch with one record, rounded up
_ANY_PARTITION: Final = -1  # the partitioner chooses
_DEFAULTS: Final = {
    "acks": "all",
    "enable.idempotence": True,
    "linger.ms": 2,
    "message.max.bytes": KAFKA_RECORD_BYTES_MAX,  # a broker closes the connection at a larger request, without an error code
    "topic.metadata.propagation.max.ms": 10_000,  # a missing topic is reported before `send` times out
}
_TOPIC_GONE: Final = (
    KafkaError._UNKNOWN_TOPIC,
    KafkaError._UNKNOWN_PARTITION,
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError.UNKNOWN_TOPIC_ID,
)
_OUTCOME_UNKNOWN: Final = (
    KafkaError._MSG_TIMED_OUT,
    KafkaError._TIMED_OUT,
    KafkaError.REQUEST_TIMED_OUT,
    KafkaError._PURGE_QUEUE,
    KafkaError._PURGE_INFLIGHT,
    KafkaError._FATAL,
)
RawRecord = tuple[bytes | None, bytes | None]  # a key and a value
_logger = logging.getLogger("loggos.client")


class PolledProducer:
    """A librdkafka producer with the thread that serves its delivery reports."""

    def __init__(self, client: Any, on_broken: Callable[[], None]) -> None:
        self.client = client
        self.is_broken = False
        self.stop_reason = "the cluster was closed"
        self._on_broken = on_broken
        self._is_polling = True
        self._thread = threading.Thread(target=self._poll, name="loggos-topics", daemon=True)
        self._thread.start()

    def mark_broken(self, reason: str) -> None:
        """Stop using this producer, and signal the background thread that replaces broken producers.

        `reason` goes into error messages.
        """
        if not self.is_broken:
            self.stop_reason = reason
            self.is_broken = True
            self._on_broken()

    def _poll(self) -> None:
        served = 0
        while self._is_polling or len(self.client):
            try:
                served = self.client.poll(POLL_S / 10 if served else POLL_S)  # `stop` often follows the last report.
            except KafkaException as error:  # how confluent-kafka reports a fatal error
                self.mark_broken(f"the producer failed ({error.args[0].str()})")
            if not self._is_polling:
                self.client.purge()

    def stop(self) -> None:
        """Fail the records that the producer has not delivered, and end its threads and connections."""
        self._is_polling = False
        self._thread.join()
        self.client = None


class TopicRoute:
    """The Kafka producer and the metadata for sending to one topic with one set of librdkafka settings.

    `producer` is None until a background thread has looked up the topic's metadata.
    """

    def __init__(self, topic: str, settings: Mapping[str, Any]) -> None:
        self.topic = topic
        self.settings = settings
        self.settings_key = repr(sorted(settings.items()))
        self.producer: PolledProducer | None = None
        self.topic_id: str | None = None
        self.max_message_bytes: int | None = None
        self.limit_read_at = 0.0  # when the lookup of `max_message_bytes` began
        self.is_limit_wanted = False  # a record waits for another such lookup
        self.is_compressed = settings.get("compression.type", settings.get("compression.codec", "none")) != "none"
        self.produced = 0  # written under the sender's lock
        self.reported = 0  # written by the producer's thread
        self.order_lock = asyncio.Lock()  # held by the task whose record waits, so that tasks keep the order of their calls
        self.requested_at = 0.0
        self.failure: LoggosError | None = None  # why looking up the topic or creating its producer failed
        self.delay_reason = ""  # why the lookup of the topic has not finished
        self.is_topic_deleted = False
        self.is_limit_outdated = False
        # The records that could not reach a deleted topic.
        self.to_resend: list[tuple[RouteDelivery, int, bytes | None, bytes | None]] = []  # with index, key and value

    @property
    def in_flight(self) -> int:
        """The number of records sent to this Kafka topic that have neither been acknowledged nor failed yet."""
        return self.produced - self.reported

    @property
    def batch_bytes(self) -> int:
        """The producer's batch.size for this topic, in bytes, which is at most the topic's `max.message.bytes`."""
        return min(self.max_message_bytes or BATCH_BYTES, BATCH_BYTES)

    def count_fitting(self, records: list[RawRecord]) -> int:
        """Return how many records precede the first one that the topic is likely to reject for its size."""
        size_max = (self.max_message_bytes or BATCH_BYTES) - BATCH_OVERHEAD_BYTES
        for count, (key, value) in enumerate(records):
            if len(key or b"") + len(value or b"") > size_max:
                return count
        return len(records)


class RouteDelivery(Delivery):
    """The records that one call sends through `route`, whose producer stays the same while any of them is in flight."""

    __slots__ = ("is_last_doubtful", "route")

    def __init__(self, route: TopicRoute) -> None:
        super().__init__()
        self.route = route
        self.is_last_doubtful = False  # the latest record is probably too large for the topic

    def report(self, index: int, error: Any, message: Any) -> None:
        """Handle librdkafka's delivery report for record number `index`, in the producer's polling thread.

        It counts the outcome, or queues the record to be sent again if its topic was deleted.
        """
        route = self.route
        if error is None:
            route.reported += 1
            self.succeed(message)
            return
        producer = route.producer
        assert producer is not None
        is_gone = error.code() in _TOPIC_GONE and route.topic_id is not None
        # A purged request that was in flight may have reached the topic's successor, so sending it again could duplicate it.
        if is_gone or (route.is_topic_deleted and error.code() == KafkaError._PURGE_QUEUE):
            route.to_resend.append((self, index, message.key(), message.value()))
            route.is_topic_deleted = True
            producer.mark_broken(f"the producer was replaced because topic {route.topic} was deleted")
            route.reported += 1
            return
        if error.code() == KafkaError.MSG_SIZE_TOO_LARGE:
            route.is_limit_outdated = True
        failure = _failure(route, producer, error, message)
        route.reported += 1
        self.fail(index, failure)


class RecordSender:
    """Sends Kafka records for all topics of one client, through shared producers.

    `servers()` returns the bootstrap servers, and may block. Tests pass their own `producer` and `lookup` classes.
    """

    def __init__(self, servers: Callable[[], str], producer: Callable[..., Any] = Producer, lookup: Any = TopicLookup) -> None:
        self._servers = servers
        self._producer_class = producer
        self._lookup_class = lookup
        self._lock = threading.Lock()
        self._routes: dict[tuple[str, str], TopicRoute] = {}
        self._producers: dict[tuple[str, int], PolledProducer] = {}  # by settings and batch size
        self._lookups: dict[str, TopicLookup] = {}  # by settings
        self._is_accepting = True
        self.rejection = ""  # why the cluster rejects this client, if that is the reason for closing
        self._closed = threading.Event()
        self._work = threading.Event()
        self._thread = threading.Thread(target=self._maintain, name="loggos-topics-maintenance", daemon=True)
        self._thread.start()

    def route(self, topic: str, settings: Mapping[str, Any]) -> TopicRoute:
        """Return the shared object that holds the producer and metadata for sending to `topic` with these librdkafka settings."""
        route = TopicRoute(topic, settings)
        with self._lock:
            return self._routes.setdefault((topic, route.settings_key), route)

    def offer(self, delivery: RouteDelivery, records: list[RawRecord], began: float) -> bool:
        """Queue the leading `records` as the next ones of `delivery` without blocking, and remove them from the list.

        A record that is probably too large for the topic is queued alone. Return False if none was queued, because the topic's
        producer is still being set up, is being replaced, or has a full queue. The caller must then try again a little later.
        `began` is the monotonic time of its first try. Raises TopicError for the first record that cannot be sent.
        """
        route = delivery.route
        with self._lock:
            if not self._is_accepting:
                raise TopicError(f"cannot send to {route.topic}: {self.rejection or 'the cluster is closed'}")
            if route.is_limit_outdated and not route.in_flight:
                route.producer = None
            if route.producer is None:
                self._request_route(route)
                return False
            if route.producer.is_broken:
                return False
            fitting = route.count_fitting(records)
            if not fitting and not self._may_try_large(route, records[0], began):
                return False
            delivery.is_last_doubtful = not fitting
            produced_before = route.produced
            try:
                self._produce(route.producer, delivery, delivery.offered, records[: fitting or 1])
            finally:
                count = route.produced - produced_before
                delivery.offered += count
            del records[:count]
            return count > 0

    def close(self, timeout_s: float = FLUSH_S) -> None:
        """Wait for the records in flight, fail those that remain after `timeout_s`, and stop all threads."""
        with self._lock:
            if not self._is_accepting:
                return
            self._is_accepting = False
            routes = list(self._routes.values())
        self._drain(lambda: any(route.in_flight or route.to_resend for route in routes), timeout_s)
        self._closed.set()
        self._work.set()
        self._thread.join()
        for route in routes:
            if left := route.in_flight + len(route.to_resend):
                _logger.warning("closing with %d unacknowledged records for %s: they may be lost", left, route.topic)
        for producer in self._producers.values():
            producer.stop_reason = self.rejection or producer.stop_reason
            producer.stop()
        for route in routes:
            _fail_records_to_resend(
                route, NotSent(f"a record for {route.topic} was not acknowledged before the cluster was closed")
            )
        for lookup in self._lookups.values():
            lookup.close()

    # --- records -------------------------------------------------------------------------------------------------------------

    def _request_route(self, route: TopicRoute) -> None:
        failure = route.failure
        route.failure = None
        if failure is not None and time.monotonic() - route.requested_at < REQUEST_AGE_MAX_S:  # else its caller gave up
            raise failure
        route.requested_at = time.monotonic()
        self._work.set()

    def _may_try_large(self, route: TopicRoute, record: RawRecord, began: float) -> bool:
        """Return False if the topic's size limit must be read again first. Raises TopicError if the record exceeds it."""
        size = _size(*record)
        if route.max_message_bytes is None or size <= route.max_message_bytes or route.is_compressed:
            return True
        if route.limit_read_at >= began:
            raise _too_large(route, size)
        route.is_limit_wanted = True
        self._work.set()
        return False

    def _produce(self, producer: PolledProducer, delivery: RouteDelivery, first: int, records: Iterable[RawRecord]) -> bool:
        """Pass records to librdkafka as those of `delivery` from number `first` on. The caller must hold `self._lock`.

        Stop and return False if the producer cannot take a record at present, because its queue is full or it must be replaced.
        """
        route = delivery.route
        produce = producer.client.produce
        report = delivery.report
        try:
            for index, (key, value) in enumerate(records, first):
                on_delivery = MethodType(report, index)  # like functools.partial, but allocates less
                route.produced += 1  # Ctrl-C is raised as `produce` returns, when the record is already queued.
                produce(route.topic, value, key, _ANY_PARTITION, on_delivery)
        except BufferError:
            route.produced -= 1
            if len(producer.client):
                return False
            raise TopicError(f"a record for {route.topic} exceeds the client setting queue.buffering.max.kbytes") from None
        except KafkaException as failure:
            route.produced -= 1
            error = failure.args[0]
            if error.code() == KafkaError._FATAL or error.code() in _TOPIC_GONE:
                producer.mark_broken(f"the producer was replaced ({error.str()})")
                return False
            if error.code() != KafkaError.MSG_SIZE_TOO_LARGE:
                reason = error.str()
            elif "message.max.bytes" in route.settings:
                reason = "it exceeds the client setting message.max.bytes"
            else:
                reason = _beyond_brokers(_size(key, value))
            raise TopicError(f"a record for {route.topic} cannot be sent: {reason}") from None
        return True

    def _drain(self, is_busy: Callable[[], bool], timeout_s: float) -> None:
        deadline = time.monotonic() + timeout_s
        while is_busy() and time.monotonic() < deadline and not self._closed.is_set():
            self._closed.wait(POLL_S / 10)

    # --- the maintenance thread ----------------------------------------------------------------------------------------------

    def _maintain(self) -> None:
        checked_at = time.monotonic()
        while not self._closed.is_set():
            self._work.wait(CHECK_S)
            self._work.clear()
            with self._lock:
                routes = list(self._routes.values())
            if time.monotonic() - checked_at >= CHECK_S:
                for route in routes:
                    self._check_id(route)
                checked_at = time.monotonic()
            for key in [key for key, producer in self._producers.items() if producer.is_broken]:
                self._retire(self._producers.pop(key), routes)
            for route in routes:
                is_needed = route.to_resend or time.monotonic() - route.requested_at < REQUEST_AGE_MAX_S
                if route.producer is None and route.failure is None and is_needed and not self._closed.is_set():
                    self._prepare(route)
                if route.is_limit_wanted and not self._closed.is_set():
                    self._read_limit(route)

    def _lookup(self, route: TopicRoute) -> TopicLookup:
        if route.settings_key not in self._lookups:
            self._lookups[route.settings_key] = self._lookup_class(self._servers, route.settings, self._closed)
        return self._lookups[route.settings_key]

    def _read_limit(self, route: TopicRoute) -> None:
        began = time.monotonic()
        try:
            limit = self._lookup(route).max_message_bytes(route.topic)
        except LoggosError:
            limit = None  # the broker then decides
        with self._lock:
            route.max_message_bytes = limit
            route.limit_read_at = began
            route.is_limit_wanted = False

    def _check_id(self, route: TopicRoute) -> None:
        producer = route.producer
        if producer is None or self._closed.is_set() or (route.topic_id is not None and not route.in_flight):
            return
        try:
            state = self._lookup(route).state(route.topic)
        except LoggosError:
            return  # the records in flight report what is wrong
        topic_id = None if state is None else state.id
        if route.topic_id is None:
            route.topic_id = topic_id
        elif topic_id != route.topic_id:
            route.is_topic_deleted = True
            producer.mark_broken(f"the producer was replaced because topic {route.topic} was deleted")

    def _retire(self, producer: PolledProducer, routes: list[TopicRoute]) -> None:
        with self._lock:  # after this no record is being handed to the producer
            own = [route for route in routes if route.producer is producer]
        _logger.info("%s", producer.stop_reason)
        self._drain(lambda: any(route.in_flight for route in own), GRACE_S)
        self._drain(lambda: any(route.in_flight and not route.is_topic_deleted for route in own), FLUSH_S)
        producer.stop()
        with self._lock:
            for route in own:
                route.producer = None

    def _prepare(self, route: TopicRoute) -> None:
        try:
            producer = self._producer_for(route)
        except LookupTimeout as error:
            if not route.delay_reason and not self._closed.is_set():
                _logger.warning("records for %s are waiting for the brokers: %s", route.topic, error)
            route.delay_reason = str(error)
            self._closed.wait(POLL_S)
            return
        except LoggosError as error:
            _fail_records_to_resend(route, error)
            route.failure = error
            return
        with self._lock:
            route.delay_reason = ""
            route.is_topic_deleted = False
            route.is_limit_outdated = False
            route.producer = producer
            self._resend_records(route, producer)

    def _producer_for(self, route: TopicRoute) -> PolledProducer:
        lookup = self._lookup(route)
        state = lookup.state(route.topic)
        if state is None:
            lookup.auto_create(route.topic)
            state = lookup.state(route.topic)
        route.topic_id = None if state is None else state.id
        route.max_message_bytes = None if state is None else lookup.max_message_bytes(route.topic)
        key = (route.settings_key, route.batch_bytes)
        if key not in self._producers:
            settings = _producer_settings(route)
            client = new_client(self._producer_class, lookup.servers, settings)
            _connect(client, route.topic)
            self._producers[key] = PolledProducer(client, self._work.set)
        return self._producers[key]

    def _resend_records(self, route: TopicRoute, producer: PolledProducer) -> None:
        count = len(route.to_resend)
        for delivery, index, key, value in route.to_resend[:count]:
            try:
                if not self._produce(producer, delivery, index, [(key, value)]):
                    delivery.fail(index, TopicError(f"a record for {route.topic} was not written: the topic was deleted"))
            except TopicError as error:
                delivery.fail(index, error)
        del route.to_resend[:count]


def _connect(client: Any, topic: str) -> None:
    """Have a new producer ask for its producer id at once, instead of half a second later.

    librdkafka asks for it when metadata arrives, or else on a timer. The first metadata comes too early, because it closes the
    bootstrap connection.
    """
    with suppress(KafkaException):  # The records' delivery reports show what is wrong.
        for _ in range(2):
            client.list_topics(topic, timeout=CONNECT_S)


def _producer_settings(route: TopicRoute) -> dict[str, Any]:
    defaults = {**_DEFAULTS, "batch.size": route.batch_bytes}
    acks = route.settings.get("acks", route.settings.get("request.required.acks", "all"))
    if str(acks) not in ("all", "-1"):
        # Idempotence needs acks=all. Without it, a retry keeps the order only if no other request is in flight.
        defaults |= {"enable.idempotence": False, "max.in.flight": 1}
    return {**defaults, **route.settings, "allow.auto.create.topics": False}


def _fail_records_to_resend(route: TopicRoute, error: LoggosError) -> None:
    for delivery, index, _, _ in route.to_resend:
        delivery.fail(index, error)
    route.to_resend.clear()


def _size(key: bytes | None, value: bytes | None) -> int:
    return len(key or b"") + len(value or b"")


def _beyond_brokers(size: int) -> str:
    return f"at {size:,} bytes it is too large for any topic: split it, or store it as a file and send the file's path"


def _too_large(route: TopicRoute, size: int) -> TopicError:
    hint = f"raise the limit with `loggos topic alter {route.topic} --set max.message.bytes=N`"
    reason = f"at {size:,} bytes it is too large for the topic: {hint}"
    if size > KAFKA_RECORD_BYTES_MAX:
        reason = _beyond_brokers(size)
    return TopicError(f"a record for {route.topic} was rejected: {reason}")


def _failure(route: TopicRoute, producer: PolledProducer, error: Any, message: Any) -> TopicError:
    what = f"a record for {route.topic}"
    if error.code() == KafkaError.MSG_SIZE_TOO_LARGE:
        return _too_large(route, _size(message.key(), message.value()))
    if error.code() in _TOPIC_GONE:
        return TopicError(f"{what} was rejected: the topic does not exist: create it with `loggos topic create {route.topic}`")
    if error.code() in (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT):
        return NotSent(f"{what} was not acknowledged, and may or may not be written: {producer.stop_reason}")
    kind = NotSent if error.retriable() or error.code() in _OUTCOME_UNKNOWN else TopicError
    advice = kafka_advice(error.name(), "write", user=route.settings.get("sasl.username", ""), topic=route.topic)
    return kind(f"{what} was not acknowledged: {error.str()}{advice}")
