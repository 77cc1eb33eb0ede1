"""The model of one partition.

Background work runs at times that a client cannot know. So the model keeps every record, and computes what retention and
compaction MAY have removed and what they MUST remove in the end. A record that was once seen to be gone must stay gone.

Sources in Apache Kafka: UnifiedLog, ProducerAppendInfo, LogCleaner, and "Log Compaction" in the design document.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from tests.streams.model.batches import Identity, Record

DAY_MS = 86_400_000
DEFAULTS = {
    "cleanup.policy": "delete",
    "compression.type": "producer",
    "delete.retention.ms": str(DAY_MS),
    "max.message.bytes": "1048588",
    "message.timestamp.after.max.ms": "3600000",
    "message.timestamp.type": "CreateTime",
    "min.cleanable.dirty.ratio": "0.5",
    "retention.bytes": "-1",
    "retention.ms": str(7 * DAY_MS),
    "segment.ms": str(7 * DAY_MS),
}


@dataclass
class Batch:
    """The model of a record batch in a partition's log.

    `outcome` is "open", "committed" or "aborted". `size` is the stored size, or 0 if the broker chooses the encoding.
    `starts_segment` means that the broker had to roll a segment for this batch.
    """

    base: int
    records: dict[int, Record]
    producer: Identity
    appended_ms: int
    size: int = 0
    outcome: str = "committed"
    is_marker: bool = False
    starts_segment: bool = False

    @property
    def last(self) -> int:
        return self.base + len(self.records) - 1

    @property
    def newest_ms(self) -> int:
        return max(record.timestamp for record in self.records.values())


@dataclass
class ProducerState:
    """A producer's state in a partition. `recent` holds this epoch's batches, of which the broker deduplicates the last five."""

    epoch: int
    recent: list[Batch] = field(default_factory=list)

    @property
    def next_sequence(self) -> int:
        return self.recent[-1].producer.sequence + len(self.recent[-1].records) if self.recent else 0


@dataclass(eq=False)
class Partition:
    """Every batch appended to a partition, and the bounds on what the broker may have removed.

    `deleted_before` is the offset set by DeleteRecords. `start` is the highest log start offset observed, and `expirable_before`
    is the highest that retention may have reached. `removable` holds the offsets that compaction may have removed, and `gone`
    those that it is known to have removed.
    """

    topic: str
    topic_id: bytes
    index: int
    config: dict[str, str]
    leader: int = 0
    batches: list[Batch] = field(default_factory=list)
    producers: dict[int, ProducerState] = field(default_factory=dict)
    deleted_before: int = 0
    start: int = 0
    expirable_before: int = 0
    removable: set[int] = field(default_factory=set)
    gone: set[int] = field(default_factory=set)

    def setting(self, name: str) -> str:
        return self.config.get(name, DEFAULTS[name])

    def has_policy(self, policy: str) -> bool:
        return policy in self.setting("cleanup.policy")

    @property
    def end(self) -> int:
        return self.batches[-1].last + 1 if self.batches else 0

    def limit(self, isolation: int, start: int = 0) -> int:
        """Return the high watermark, or the last stable offset if `isolation` is read_committed (1).

        With `start`, return the highest possible value once the log starts at that offset. The value can rise because a restarted
        broker forgets a transaction whose records were deleted.
        """
        unstable = [batch.base for batch in self.batches if isolation and batch.outcome == "open" and batch.last >= start]
        return max(min(unstable, default=self.end), start)

    def records(self) -> list[tuple[int, Record, Batch]]:
        return [(offset, record, batch) for batch in self.batches for offset, record in batch.records.items()]

    def may_be_missing(self, offset: int) -> bool:
        return offset in self.removable or offset < self.expirable_before

    def append(self, batch: Batch) -> None:
        """Append a batch, and note whether it must start a segment.

        Kafka measures the age of a segment from the timestamp of its first batch to that of the incoming batch.
        """
        earlier_ms = [each.newest_ms for each in self.batches]
        if earlier_ms and min(earlier_ms) >= 0 and not batch.is_marker:
            newest_ms = max(*earlier_ms, self.batches[-1].appended_ms)
            batch.starts_segment = min(batch.newest_ms, batch.appended_ms) - newest_ms > int(self.setting("segment.ms"))
        self.batches.append(batch)

    def allow_background_work(self, now_ms: int) -> None:
        """Note what the current configuration lets the broker remove by now."""
        self.expirable_before = max(self.expirable_before, self.deleted_before)
        if self.has_policy("compact"):
            self.removable |= self.superseded(self.limit(1, self.expirable_before))
            horizon_ms = now_ms - int(self.setting("delete.retention.ms"))
            for offset, record, batch in self.records():
                is_old = batch.appended_ms <= horizon_ms and (batch.is_marker or record.value is None)
                if is_old or record.key is None or batch.outcome == "aborted":
                    self.removable.add(offset)
        if self.has_policy("delete"):
            for batch in self.batches:
                if batch.last >= self.expirable_before:
                    if not self._may_expire(batch, now_ms):
                        break
                    self.expirable_before = batch.last + 1

    def _may_expire(self, batch: Batch, now_ms: int) -> bool:
        retention_ms = int(self.setting("retention.ms"))
        retention_bytes = int(self.setting("retention.bytes"))
        later_bytes = sum(each.size or 1 << 30 for each in self.batches if each.base > batch.base)
        if 0 <= retention_bytes <= later_bytes:
            return True
        # A record without a timestamp takes that of its segment, which any other record may have set.
        oldest_ms = min([batch.appended_ms, *[each.timestamp for _, each, _ in self.records() if each.timestamp >= 0]])
        kept = [record for offset, record in batch.records.items() if offset not in self.removable]
        newest_ms = max([record.timestamp for record in kept], default=-1)
        return 0 <= retention_ms <= now_ms - (newest_ms if newest_ms >= 0 else oldest_ms)

    def superseded(self, before: int) -> set[int]:
        """Return the offsets of the records whose key has a later committed record below offset `before`."""
        newest: dict[bytes, int] = {}
        found = set()
        for offset, record, batch in self.records():
            if offset < before and record.key is not None and batch.outcome == "committed" and not batch.is_marker:
                if record.key in newest:
                    found.add(newest[record.key])
                newest[record.key] = offset
        return found

    def note_gone(self, offsets: set[int]) -> None:
        """Record that these offsets were removed. If one was a tombstone, the earlier values of its key must be gone too."""
        self.gone |= offsets
        deleted = set()
        for offset, record, batch in reversed(self.records()):
            if record.key in deleted and not batch.is_marker:
                self.gone.add(offset)
            elif offset in offsets and record.key is not None and record.value is None and batch.outcome == "committed":
                deleted.add(record.key)

    def must_expire(self, now_ms: int) -> bool:
        """Return whether retention must remove every record within a few seconds."""
        if not self.batches or not self.has_policy("delete") or self.limit(1) < self.end:
            return False
        is_short = 0 <= int(self.setting("retention.ms")) <= 2000 and all(each.newest_ms <= now_ms for each in self.batches)
        return is_short or self.setting("retention.bytes") == "0"

    def must_compact(self, now_ms: int) -> set[int]:
        """Return the offsets that compaction must remove within a few seconds."""
        is_eager = self.has_policy("compact") and self.setting("min.cleanable.dirty.ratio") == "0"
        if not is_eager or self.limit(1) < self.end or any(each.newest_ms > now_ms for each in self.batches):
            return set()
        return self.superseded(max([batch.base for batch in self.batches if batch.starts_segment], default=0))
