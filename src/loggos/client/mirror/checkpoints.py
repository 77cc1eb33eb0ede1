"""The topic mirror's progress: checkpoints that each pair a source offset with a target offset.

They are stored in a topic of the target cluster that never expires, and also serve to translate consumer groups' offsets.

The topic is not compacted, because translating the offset of a lagging group needs the older checkpoints.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import chain
from typing import Final

import msgspec

from loggos.client import kafka_admin
from loggos.client.mirror.cluster import MirrorCluster, TopicSnapshot
from loggos.protocols.kafka.client import KafkaFailure
from loggos.protocols.kafka.errors import Code

CHECKPOINT_TOPIC: Final = "loggos-mirror"  # the checkpoint topic, and the prefix of the mirror's transactional ids and groups
_KEEP_FOREVER: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}


class Checkpoint(msgspec.Struct, frozen=True, array_like=True):
    """A stored record of how far the mirroring of one partition has got, from which an interrupted mirror resumes.

    The records before the source offset `source` were copied to before the target offset `target`. `source_id` and `target_id`
    are the topic ids. `is_first` voids the partition's earlier checkpoints. `complete_ms` is a time at which the source had no
    further committed record, or 0. Release 0.1 writes only the first four fields, and ignores the others.
    """

    topic: str
    partition: int
    source: int
    target: int
    source_id: str = ""
    target_id: str = ""
    is_first: bool = False
    complete_ms: int = 0


class Checkpoints:
    """Reads and caches the mirror's checkpoints, which pair source and target offsets, for `topics` from the target cluster."""

    def __init__(self, target: MirrorCluster, topics: Collection[str]) -> None:
        self._target = target
        self._topics = set(topics)
        self._histories: dict[tuple[str, int], list[Checkpoint]] = {}
        self._position = {0: 0}

    def create_topic(self, replication_factor: int) -> Collection[str]:
        """Create the topic that stores the mirror's checkpoints, or make sure that its retention is unlimited.

        Return the names of that topic's configs, which show what topic configs the target cluster supports.
        """
        try:
            kafka_admin.create(self._target.admin, CHECKPOINT_TOPIC, 1, replication_factor, _KEEP_FOREVER)
        except KafkaFailure as failure:
            if failure.code != Code.TOPIC_ALREADY_EXISTS:
                raise
        topic = self._target.await_topic(CHECKPOINT_TOPIC)
        if not _KEEP_FOREVER.items() <= topic.overrides.items():
            kafka_admin.alter(self._target.admin, CHECKPOINT_TOPIC, 0, _KEEP_FOREVER, ())
        self._position[0] = topic.starts[0]
        return topic.settings.keys()

    def catch_up(self, transaction_wait_s: float) -> bool:
        """Read the mirror's checkpoint topic up to its high watermark, and return whether that was reached.

        Return False if an open transaction blocks the read for `transaction_wait_s` seconds. It may hide committed checkpoints.
        """
        end = self._target.topic(CHECKPOINT_TOPIC).ends[0]
        for record in chain.from_iterable(self._target.read(CHECKPOINT_TOPIC, self._position, {0: end}, transaction_wait_s)):
            try:
                checkpoint = msgspec.json.decode(record.value() or b"", type=Checkpoint)
            except msgspec.DecodeError:
                continue  # Not a checkpoint. If it is a damaged one, the check for foreign records stops the copy.
            if checkpoint.topic in self._topics:
                self._add(checkpoint)
        return self._position[0] >= end

    def _add(self, checkpoint: Checkpoint) -> None:
        history = self._histories.setdefault((checkpoint.topic, checkpoint.partition), [])
        # Release 0.1 marks no first checkpoint. Target offsets go back only if the target topic was re-created.
        if checkpoint.is_first or (history and checkpoint.target < history[-1].target):
            history.clear()
        history.append(checkpoint)

    def history(self, topic: str, partition: int) -> Sequence[Checkpoint]:
        """Return the (source offset, target offset) checkpoints that the mirror has stored for a partition, oldest first."""
        return self._histories.get((topic, partition), ())

    def has_checkpoint_for(self, source: TopicSnapshot, target: TopicSnapshot) -> bool:
        """Return whether the topic mirror's stored progress shows that the topic `target` was copied from the topic `source`.

        The topic ids in a progress record must match. A record without topic ids matches any.
        """
        histories = [self.history(source.name, number) for number in range(len(target.ends))]
        lasts = [history[-1] for history in histories if history]
        return any(last.source_id in ("", source.id) and last.target_id in ("", target.id) for last in lasts)


def translate_offset(checkpoints: Sequence[Checkpoint], topic: str, partition: int, offset: int) -> int:
    """Translate an offset of a source partition to the offset of the same record in its mirror, using the `checkpoints`.

    If the source's offsets have gaps, the result may be that of an earlier record, so a consumer never skips one.
    """
    mine = [checkpoint for checkpoint in checkpoints if (checkpoint.topic, checkpoint.partition) == (topic, partition)]
    position = next((index for index, checkpoint in enumerate(mine) if checkpoint.source >= offset), None)
    if position is None:
        return mine[-1].target if mine else 0
    after = mine[position]
    if after.is_first:
        return after.target
    # A transaction's records are contiguous in the target and end at its checkpoint, so counting back skips none.
    return max(after.target - (after.source - offset), mine[position - 1].target if position else 0)
