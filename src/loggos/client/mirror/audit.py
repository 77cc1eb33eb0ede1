"""Compares a mirrored Kafka partition with its source, to decide where copying resumes and to detect lost or foreign records."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, Protocol

from msgspec.structs import replace

from loggos.client import kafka_admin
from loggos.client.mirror.checkpoints import Checkpoint, translate_offset
from loggos.client.mirror.cluster import MirrorCluster, TopicSnapshot
from loggos.client.streams.librdkafka import headers_of
from loggos.protocols.kafka.topic_config import COMPACT, DELETE

COPY_AGAIN: Final = "Delete the topic at the target to copy it again, or continue with --accept-differences"
_GROWTH_TOLERATED: Final = 1.25  # batch headers and transaction markers differ between a copy and its source


class DifferenceHandler(Protocol):
    """A callback for a discrepancy between a mirrored topic and its source, such as missing records.

    It raises KafkaFailure, or only warns if the user passed --accept-differences.
    """

    def __call__(self, what: str, remedy: str = COPY_AGAIN) -> None: ...


@dataclass(frozen=True)
class TopicAudit:
    """Checks that a mirrored topic is consistent with its source, from the offsets and configs of both at the time `now_ms`.

    Each discrepancy is reported to `on_difference`.
    """

    source_cluster: MirrorCluster
    target_cluster: MirrorCluster
    source: TopicSnapshot
    target: TopicSnapshot
    now_ms: int
    on_difference: DifferenceHandler

    def resume_point(self, number: int, history: Sequence[Checkpoint], is_added: bool) -> Checkpoint:
        """Return the source and target offsets at which the mirroring of partition `number` resumes, as a checkpoint.

        `history` holds the partition's stored checkpoints. `is_added` means that the partition was added since the mirror last
        ran.
        """
        name = self.source.name
        start = self.source.starts[number]
        fresh = Checkpoint(name, number, start, self.target.ends[number], self.source.id, self.target.id, is_first=True)
        if not history or self._is_target_new(history[-1]):
            if self._target_has_record(number, 0):
                self.on_difference(
                    f"{name}/{number} at the target has records without a checkpoint, which the copy might duplicate"
                )
            if is_added and start > 0:
                self.on_difference(
                    f"offsets 0 to {start - 1} of {name}/{number} were deleted at the source before they were copied"
                )
            return fresh
        last = history[-1]
        if last.source_id not in ("", self.source.id):
            self.on_difference(
                f"{name} at the source is not the topic that was copied: it was re-created, or is on another cluster"
            )
            return fresh
        if self.source.ends[number] < last.source:
            self.on_difference(f"{name}/{number} at the source ends before offset {last.source}, to which it was copied")
            return fresh
        if self.target.ends[number] < last.target:
            self.on_difference(f"{name}/{number} at the target ends before offset {last.target}, to which it was written")
            return fresh
        if not (last.source_id and last.target_id) and not self._matches_without_ids(history):
            return fresh
        return self._verify_checkpoint(history)

    def _is_target_new(self, last: Checkpoint) -> bool:
        if last.target_id:
            return last.target_id != self.target.id
        return self.target.ends[last.partition] == 0 < last.target

    def _target_has_record(self, number: int, offset: int) -> bool:
        """Return whether partition `number` of the target topic has a committed record at or after `offset`."""
        start = max(offset, self.target.starts[number])
        return self.target_cluster.first_record(self.target.name, number, start, self.target.ends[number]) is not None

    def _verify_checkpoint(self, history: Sequence[Checkpoint]) -> Checkpoint:
        last = history[-1]
        where = f"{last.topic}/{last.partition}"
        checkpoint = replace(last, source_id=self.source.id, target_id=self.target.id)
        start = self.source.starts[last.partition]
        if start > last.source:
            self.on_difference(
                f"offsets {last.source} to {start - 1} of {where} were deleted at the source before they were copied"
            )
            checkpoint = replace(checkpoint, source=start, is_first=False)
        if self._target_has_record(last.partition, last.target):
            self.on_difference(f"{where} at the target has records from another producer, after offset {last.target}")
            checkpoint = replace(checkpoint, target=self.target.ends[last.partition], is_first=False)
        self._check_target_start(history)
        self._check_tombstones(history)
        return checkpoint

    def _matches_without_ids(self, history: Sequence[Checkpoint]) -> bool:
        """Return whether mirroring can resume from a partition's last checkpoint, although that lacks the ids of the two topics.

        Without ids, a topic that was deleted and re-created is detected by comparing the last copied record with its original.
        """
        last = history[-1]
        name = last.topic
        number = last.partition
        target_start = self.target.starts[number]
        for before, after in pairwise(history):
            span = max(after.source - before.source, 0)
            if after.target - before.target > span + 1:  # more than the records and one marker: aborted records, or duplicates
                records = self.target_cluster.records(name, number, max(before.target, target_start), after.target)
                if sum(1 for _ in records) > span:
                    self.on_difference(
                        f"{name}/{number} at the target has duplicate or foreign records before offset {after.target}"
                    )
        if last.source <= self.source.starts[number] or last.target <= target_start:
            return True
        original = self.source_cluster.first_record(name, number, last.source - 1, last.source)
        copy = self.target_cluster.first_record(name, number, last.target - 1, last.target)
        if original is None or copy is None:  # compacted, or a transaction marker
            return True
        if (original.key(), original.value(), headers_of(original)) != (copy.key(), copy.value(), headers_of(copy)):
            self.on_difference(
                f"the last copied record of {name}/{number} differs from its original: one of the topics was re-created"
            )
            return False
        if original.timestamp()[1] != copy.timestamp()[1]:
            self.on_difference(f"{name}/{number} at the target has other timestamps than at the source")
        return True

    def _check_target_start(self, history: Sequence[Checkpoint]) -> None:
        """Report a discrepancy if the target partition has deleted mirrored records that the source's retention still keeps.

        `history` holds the partition's checkpoints, which map source offsets to target offsets.
        """
        last = history[-1]
        topic_partition = (last.topic, last.partition)
        target_start = self.target.starts[last.partition]
        start = self.source.starts[last.partition]
        if target_start == 0:
            return
        if DELETE in self.source.policies:
            # Retention deletes whole segments, whose boundaries differ, so either cluster may delete an expired record first.
            limit_bytes = int(self.source.settings["retention.bytes"])
            if limit_bytes >= 0 and self.source_cluster.size_bytes(*topic_partition) >= limit_bytes:
                return
            retention_ms = int(self.source.settings["retention.ms"])
            if 0 <= retention_ms < self.now_ms:
                start = kafka_admin.offsets(self.source_cluster.admin, [topic_partition], self.now_ms - retention_ms).get(
                    topic_partition, start
                )
        if start < 0:  # everything has expired
            return
        kept = self.source_cluster.first_record(*topic_partition, start, last.source)
        if kept is not None and self._was_copied_before(history, kept.offset(), target_start):
            self.on_difference(
                f"{last.topic}/{last.partition} at the target starts at offset {target_start}, and lacks records of the source"
            )

    def _was_copied_before(self, history: Sequence[Checkpoint], offset: int, target_offset: int) -> bool:
        """Return whether the source's record at `offset` was mirrored to a target offset below `target_offset`."""
        after = next(checkpoint for checkpoint in history if checkpoint.source > offset)
        if translate_offset(history, after.topic, after.partition, offset) >= target_offset:
            return False
        # The translation errs towards earlier offsets, by commit markers and by gaps in the source. Counting does not.
        copied = self.source_cluster.records(after.topic, after.partition, offset, after.source)
        return after.target - sum(1 for _ in copied) < target_offset

    def check_size(self, target: TopicSnapshot, number: int) -> None:
        """Report a discrepancy if retention.bytes will delete records from target partition `number` that the source keeps.

        That usually happens because the records are compressed at the source but not at the target.
        """
        limit_bytes = int(target.settings["retention.bytes"])
        if DELETE not in target.policies or limit_bytes < 0:
            return
        target_bytes = self.target_cluster.size_bytes(target.name, number)
        if target_bytes <= limit_bytes:
            return
        source_bytes = self.source_cluster.size_bytes(target.name, number)
        source_record_bytes = source_bytes / max(self.source.ends[number] - self.source.starts[number], 1)
        target_record_bytes = target_bytes / max(target.ends[number] - target.starts[number], 1)
        is_source_full = 0 <= int(self.source.settings["retention.bytes"]) <= source_bytes
        if not is_source_full or target_record_bytes > source_record_bytes * _GROWTH_TOLERATED:
            sizes = f"{target_bytes:,} bytes at the target and {source_bytes:,} at the source"
            what = f"{target.name}/{number} has {sizes}: retention.bytes={limit_bytes} may delete records that the source keeps"
            self.on_difference(what, "Raise retention.bytes at the target at once, or continue with --accept-differences")

    def _check_tombstones(self, history: Sequence[Checkpoint]) -> None:
        """Report a discrepancy if a compacted target partition still has keys that the source has deleted.

        That happens if their tombstones were written and compacted away at the source between two runs of the mirror.
        """
        last = history[-1]
        topic_partition = (last.topic, last.partition)
        start = self.source.starts[last.partition]
        end = self.source.ends[last.partition]
        is_recent = self.now_ms - last.complete_ms < int(self.source.settings["delete.retention.ms"])
        if COMPACT not in self.source.policies or is_recent or end == last.source:
            return
        first = 0
        if DELETE in self.source.policies and start > 0:
            # A key may also have left the source by retention, so only transactions that were copied from `start` on count.
            first = next((checkpoint.target for checkpoint in history if checkpoint.source >= start), last.target)
        live: set[bytes | None] = set()
        for record in self.target_cluster.records(*topic_partition, max(first, self.target.starts[last.partition]), last.target):
            if record.value() is None:
                live.discard(record.key())
            else:
                live.add(record.key())
        for record in self.source_cluster.records(*topic_partition, start, end):
            live.discard(record.key())
        if live:
            example = min(repr(key)[:80] for key in live)
            what = f"has keys that the source has deleted ({len(live):,}, such as {example})"
            self.on_difference(
                f"{last.topic}/{last.partition} at the target {what}: their tombstones expired before they were copied"
            )
