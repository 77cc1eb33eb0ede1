"""Appends log entries to one node's partition of an application's Kafka topic, and searches that partition by time.

Each batch carries a *checkpoint*, which says how far the node's log files have been read, and has the newest time so far. Entries
are in the order of their times to within DISORDER_MS. The checkpoint lists the *late* ranges of offsets for which that does not
hold, and a search reads those too.

An entry's *key* is its time, task, stream and offset in that stream, and orders the entries. A search returns one *page* at a
time, which covers a *window* of time, and has the key after which the next page begins.

Every method blocks, and raises KafkaFailure or CorruptRecordsError.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from loggos.client import kafka_admin
from loggos.client.kafka_admin import EARLIEST, LATEST
from loggos.deployment.logs.batches import DISORDER_MS, Checkpoint, StoredBatch, encode_batch
from loggos.fleet.logs.entries import NOTICES, Entry, Key, Page, Query, packed
from loggos.protocols.kafka.client import Kafka, KafkaFailure, raise_for_error
from loggos.protocols.kafka.errors import Code
from loggos.protocols.kafka.topic_config import LOG_SCHEMA
from loggos.security.log_topics import log_topic
from loggos.streams.log.batch_header import HEADER_BYTES, batches, check_crc

PRODUCE_TIMEOUT_MS: Final = 5_000
FETCH_BYTES: Final = 1 << 20
WINDOW_RECORDS: Final = 10_000  # roughly how many records one page of a search covers
TEXT_WINDOW_RECORDS: Final = 300_000  # A search for a text covers more records, because most batches need no decoding.
PAGE_BYTES_MAX: Final = 8 << 20  # bounds the memory of a search
ENTRY_BYTES: Final = 250  # the estimated memory of one decoded entry, in addition to its text
_KEY: Final = attrgetter("key")


class Tail(NamedTuple):
    """The offsets of a partition's committed records, and the checkpoint of its last batch."""

    start: int
    end: int
    checkpoint: Checkpoint


def find_topic(kafka: Kafka, application: str) -> kafka_admin.Topic | None:
    """Return the topic of an application's logs, or None if there is none."""
    (topic,) = kafka_admin.describe_topics(kafka, [log_topic(application)])
    if topic.error == Code.UNKNOWN_TOPIC_OR_PARTITION:
        return None
    raise_for_error(topic.error, f"topic {topic.name}")
    return topic


def provide_partition(kafka: Kafka, application: str, node: int, settings: dict[str, str]) -> LogPartition:
    """Return a node's partition, after creating it or its topic if necessary."""
    name = log_topic(application)
    if find_topic(kafka, application) is None:
        # Node N needs N partitions. A replication factor of 0 selects the broker's default.
        kafka_admin.create(kafka, name, node, 0, settings, may_exist=True)
    if kafka_admin.topic_schema(kafka, name) != LOG_SCHEMA:
        raise KafkaFailure(
            f"the nodes have not created topic {name}, or its schema was changed: delete it with `loggos topic rm`"
        )
    if len(kafka_admin.describe_topic(kafka, name).partitions) < node:
        kafka_admin.alter(kafka, name, node, {}, ())
    return LogPartition(kafka, kafka_admin.describe_topic(kafka, name), node)


class LogPartition:
    """A node's partition, whose number is the node's id less 1. After a change of its leader, create another object."""

    def __init__(self, kafka: Kafka, topic: kafka_admin.Topic, node: int) -> None:
        self._what = f"partition {node - 1} of {topic.name}"
        if len(topic.partitions) < node or topic.partitions[node - 1].leader < 0:
            raise KafkaFailure(f"{self._what} has no leader", Code.LEADER_NOT_AVAILABLE)
        self._leader = kafka.broker(topic.partitions[node - 1].leader)
        self._topic = topic
        self._number = node - 1

    def offset_at(self, timestamp: int) -> int:
        """Return the offset of the first record at or after a time in milliseconds, or -1 if there is none.

        `timestamp` may also be EARLIEST or LATEST, for the start or the end of the partition.
        """
        wanted = {"name": self._topic.name, "partitions": [{"partition_index": self._number, "timestamp": timestamp}]}
        result = self._checked(self._leader.ask("ListOffsets", {"replica_id": -1, "topics": [wanted]}).topics[0].partitions[0])
        return int(result.offset)

    def _checked(self, result: Any) -> Any:
        raise_for_error(result.error_code, self._what, getattr(result, "error_message", None))
        return result

    def _fetch(self, offset: int, size_bytes: int) -> list[StoredBatch]:
        """Return at least one batch, from the one that holds this offset."""
        wanted = {"partition": self._number, "fetch_offset": offset, "partition_max_bytes": size_bytes}
        topics = [{"topic": self._topic.name, "topic_id": self._topic.id, "partitions": [wanted]}]
        response = self._checked(self._leader.ask("Fetch", {"max_bytes": size_bytes, "topics": topics}))
        data = memoryview(self._checked(response.responses[0].partitions[0]).records or b"")
        found = []
        for at, header in batches(data):
            check_crc(data, at, header)
            found.append(StoredBatch(header, data[at + HEADER_BYTES : at + header.size]))
        if not found:
            raise KafkaFailure(f"{self._what} has no record at offset {offset}", Code.OFFSET_NOT_AVAILABLE)
        return found

    def _checkpoint_at(self, offset: int) -> Checkpoint:
        """Return the checkpoint of the batch that holds an offset. A fetch of 1 byte returns just that batch."""
        return self._fetch(offset, 1)[0].checkpoint()

    def tail(self) -> Tail:
        """Return the range of committed offsets and the last checkpoint, without the late ranges that retention has deleted."""
        end = self.offset_at(LATEST)
        start = self.offset_at(EARLIEST)
        checkpoint = self._checkpoint_at(end - 1) if start < end else Checkpoint()
        return Tail(start, end, replace(checkpoint, late=tuple(span for span in checkpoint.late if span.end > start)))

    def append(self, entries: Sequence[Entry], checkpoint: Checkpoint, offset: int) -> None:
        """Append sorted entries at `offset`, or raise KafkaFailure if the partition does not end there.

        If a batch with as many entries is already at that offset, the broker takes this for a retry, and it succeeds without
        effect.
        """
        data = {"index": self._number, "records": encode_batch(entries, checkpoint, offset)}
        topics = [{"name": self._topic.name, "topic_id": self._topic.id, "partition_data": [data]}]
        response = self._leader.ask("Produce", {"acks": -1, "timeout_ms": PRODUCE_TIMEOUT_MS, "topic_data": topics})
        if self._checked(response.responses[0].partition_responses[0]).base_offset != offset:
            raise KafkaFailure(f"{self._what} has changed since it was read", Code.OUT_OF_ORDER_SEQUENCE_NUMBER)

    # --- searching --------------------------------------------------------------------------------------------------------------

    def search(self, query: Query) -> Page:
        """Return the next page of a query. It has all matching entries of one window, or the first ones if they are too large."""
        tail = self.tail()
        since_us = query.since_us
        until_us = min(query.until_us, (tail.checkpoint.newest_ms + 1) * 1000)
        if query.after is not None:
            after_us = query.after[0]
            if query.is_backward:
                until_us = min(until_us, after_us + 1)
            else:
                since_us = max(since_us, after_us)
        if since_us >= until_us:
            return Page()
        window = self._window(replace(query, since_us=since_us, until_us=until_us), tail)
        entries, following = self._collect(window, tail)
        if following is None and (window.since_us, window.until_us) != (since_us, until_us):
            # The next page begins at the window's edge. No task is 0, so this key precedes all entries of that time.
            edge_us = window.since_us if query.is_backward else window.until_us
            following = (edge_us, 0, NOTICES, 0)
        # If retention has deleted records, report the time of the oldest remaining batch.
        trimmed_us = self._fetch(tail.start, 1)[0].header.first_ms * 1000 if tail.start else 0
        return Page(packed(entries), following, trimmed_us=trimmed_us)

    def _collect(self, window: Query, tail: Tail) -> tuple[list[Entry], Key | None]:
        """Return a window's entries in the query's order, and None.

        If they exceed PAGE_BYTES_MAX, return only the first ones, and the key of the last of those instead of None.
        """
        entries: list[Entry] = []
        size_bytes = 0
        last: Key | None = None
        for batch in self._batches(window, tail):
            if batch.header.last_ms < window.since_us // 1000 or batch.header.first_ms > window.until_us // 1000:
                continue
            for entry in filter(window.admits, batch.entries(window)):
                # Once the page has been cut, keep only entries that come before the cut in the query's direction.
                if last is None or (entry.key > last) == window.is_backward:
                    entries.append(entry)
                    size_bytes += len(entry.raw) + ENTRY_BYTES
            if size_bytes > PAGE_BYTES_MAX:  # Keep the first half, and narrow the window to that.
                entries = sorted(entries, key=_KEY, reverse=window.is_backward)[: len(entries) // 2 + 1]
                size_bytes = sum(len(entry.raw) + ENTRY_BYTES for entry in entries)
                last = entries[-1].key
                last_us = last[0]
                window = replace(window, since_us=last_us) if window.is_backward else replace(window, until_us=last_us + 1)
        return sorted(entries, key=_KEY, reverse=window.is_backward), last

    def _window(self, query: Query, tail: Tail) -> Query:
        """Return the query with its range of time narrowed to about one page of records, at the end where it begins."""
        count = TEXT_WINDOW_RECORDS if query.texts else WINDOW_RECORDS
        first_us = query.until_us if query.is_backward else query.since_us
        first = self.offset_at(first_us // 1000)
        if first < 0:  # all records are older
            first = tail.end
        last = first - count if query.is_backward else first + count
        if not tail.start <= last < tail.end:
            return query
        last_us = self._checkpoint_at(last).newest_ms * 1000
        span_us_min = DISORDER_MS * 1000  # so that each page makes progress
        if query.is_backward:
            edge_us = min(last_us, query.until_us - span_us_min)
            return replace(query, since_us=max(query.since_us, edge_us))
        edge_us = max(last_us, query.since_us + span_us_min)
        return replace(query, until_us=min(query.until_us, edge_us))

    def _batches(self, window: Query, tail: Tail) -> Iterator[StoredBatch]:
        """Yield each batch that may have entries of a window of time, once."""
        until_ms = window.until_us // 1000
        offset = self.offset_at(window.since_us // 1000)
        if offset < 0:
            return
        # After the first record that is DISORDER_MS newer than the window, only the late ranges can have entries of the window.
        last = self.offset_at(until_ms + 1 + DISORDER_MS)
        late = [(span.start, span.end) for span in tail.checkpoint.late if span.oldest_ms <= until_ms]
        for first, end in [(offset, tail.end if last < 0 else last + 1), *late]:
            offset = max(offset, first)
            while offset < end:
                for batch in self._fetch(offset, FETCH_BYTES):
                    offset = batch.header.end
                    yield batch
