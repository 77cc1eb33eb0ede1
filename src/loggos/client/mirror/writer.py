"""Writes one topic's mirrored records to the target cluster, in Kafka transactions that also record the mirror's progress."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec
from confluent_kafka import KafkaError, KafkaException, Producer

from loggos.base.limits import KAFKA_RECORD_BYTES_MAX
from loggos.client.mirror.checkpoints import CHECKPOINT_TOPIC, Checkpoint
from loggos.client.mirror.cluster import TIMEOUT_S, MirrorCluster
from loggos.client.streams.librdkafka import headers_of

BATCH_BYTES: Final = 1_000_000  # librdkafka's default


class MirrorWriter:
    """A transactional producer for one topic of the mirror's target cluster.

    Creating it fences the producer of any earlier run for that topic, and ends that producer's open transaction.
    """

    def __init__(self, target: MirrorCluster, name: str, batch_bytes: int = BATCH_BYTES, codec: str = "none") -> None:
        self._target = target
        self._name = name
        self._producer: Any = Producer(
            {
                **target.settings,
                "transactional.id": f"{CHECKPOINT_TOPIC}-{name}",
                "batch.size": max(min(batch_bytes, BATCH_BYTES), 1),
                "message.max.bytes": KAFKA_RECORD_BYTES_MAX,
                "compression.type": codec,
                "allow.auto.create.topics": False,
                "log_level": 0,
            }
        )
        self._producer.init_transactions(TIMEOUT_S)
        self._is_open = False

    def close(self) -> None:
        """Abort an unfinished transaction, which would block the target's consumers until it timed out."""
        if self._is_open:
            with suppress(KafkaException):  # the error that interrupted the transaction is the one to report
                self._producer.abort_transaction(TIMEOUT_S)

    def begin(self, records: Sequence[Any], timestamps: Sequence[int]) -> dict[int, list[int]]:
        """Begin a Kafka transaction, and write `records` to the target topic in it. Return their offsets there, by partition."""
        offsets: dict[int, list[int]] = defaultdict(list)
        errors: list[Any] = []

        def delivered(error: Any, written: Any) -> None:
            if error is None:
                offsets[written.partition()].append(written.offset())
            else:
                errors.append(error)

        self._producer.begin_transaction()
        self._is_open = True
        try:
            for record, timestamp in zip(records, timestamps, strict=True):
                self._producer.produce(
                    self._name,
                    record.value(),
                    record.key(),
                    record.partition(),
                    delivered,
                    timestamp=timestamp,
                    headers=headers_of(record),
                )
        except KafkaException:  # an earlier record has failed the transaction, and its error says why
            self._producer.flush(TIMEOUT_S)
            if not errors:
                raise
        if self._producer.flush(TIMEOUT_S) or errors:
            causes = [error for error in errors if error.code() > 0]  # the broker's, not their local consequences
            raise KafkaException((causes or errors or [KafkaError(KafkaError._TIMED_OUT)])[0])
        return offsets

    def commit(self, checkpoints: Sequence[Checkpoint]) -> None:
        """Add `checkpoints`, the source and target offsets reached, to the open Kafka transaction, and commit it."""
        for checkpoint in checkpoints:
            self._producer.produce(CHECKPOINT_TOPIC, msgspec.json.encode(checkpoint), partition=0)
        self._producer.commit_transaction(TIMEOUT_S)
        self._is_open = False
        # Release 0.1 resumes from these group offsets. They stay out of the transaction, because send_offsets_to_transaction
        # can hang for ever after a broker's restart (librdkafka issues 5456 and 5511).
        offsets = {(checkpoint.topic, checkpoint.partition): checkpoint.source for checkpoint in checkpoints}
        self._target.commit_offsets(f"{CHECKPOINT_TOPIC}-{self._name}", offsets)
