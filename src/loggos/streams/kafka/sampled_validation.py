"""Sampled validation: decodes produced batches as a consumer would, as far as a CPU budget allows.

Decoding every record in Python costs more than all other work of a bulk produce (docs/decisions/streams.md).
So a broker spends a fixed share of a core on it, which covers every batch at moderate rates. Each connection also has a small
budget of its own, so a client with a broken encoder is caught at its first batch while other clients keep the broker busy.
Costs are estimated from sizes instead of measured, which keeps simulations deterministic.
"""

from __future__ import annotations

from typing import Final
from weakref import WeakKeyDictionary

from loggos.base.interfaces import Clock
from loggos.base.limits import CHECKED_RECORDS_MAX
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.log.batch_header import CODECS, HEADER_BYTES, BatchHeader, CorruptRecordsError
from loggos.streams.log.batch_validation import decode, validate_batch
from loggos.streams.log.compression import DecompressedTooLarge, has_codecs, has_linked_blocks
from loggos.streams.topics.settings import FULL, TopicSettings

VALIDATION_CPU_SHARE: Final = 0.005  # share of a core that a broker spends on decoding batches for sampled validation
VALIDATION_BURST_S: Final = 0.01  # how much of that CPU time an idle broker accumulates
VALIDATION_CONNECTION_S: Final = 0.005  # of CPU time for the first batches of each connection, however busy the broker is
RECORD_S: Final = 2.5e-6  # to decode one record
DECOMPRESSED_BYTE_S: Final = 3e-9  # with gzip, the slowest codec
BATCH_S: Final = 1e-5


class Validator:
    """Decodes a sample of the produced batches to catch malformed ones, within a CPU budget per broker and per connection."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._credit_s = VALIDATION_BURST_S  # negative after a batch that cost more than was left
        self._refilled_s = clock.monotonic()
        self._spent_s: WeakKeyDictionary[object, float] = WeakKeyDictionary()  # by connection

    def check(self, records: memoryview, batch: BatchHeader, settings: TopicSettings, connection: object) -> None:
        """Decode a produced batch if the CPU budget allows, and raise KafkaError if it turns out to be malformed."""
        codec = batch.codec
        if codec >= len(CODECS) or (not codec and batch.records == 1):
            return  # `validate_batch` covers these
        if has_linked_blocks(records[HEADER_BYTES:], codec):
            validate_batch(records, settings)
            raise KafkaError(
                Code.INVALID_RECORD, "the batch has linked LZ4 blocks, which Java cannot decode: use independent blocks"
            )
        if settings.loggos_record_validation == FULL or (codec and not has_codecs()):
            return
        spent_s = self._spent_s.get(connection, 0.0)
        is_new_connection = spent_s < VALIDATION_CONNECTION_S
        if not self._has_credit() and not is_new_connection:
            return
        cost_s = _decode(records, batch, settings)
        if is_new_connection:
            self._spent_s[connection] = spent_s + cost_s
        if self._credit_s > 0:  # a connection's first batches count too, but many connections run up no debt
            self._credit_s -= cost_s

    def _has_credit(self) -> bool:
        now_s = self._clock.monotonic()
        self._credit_s = min(self._credit_s + (now_s - self._refilled_s) * VALIDATION_CPU_SHARE, VALIDATION_BURST_S)
        self._refilled_s = now_s
        return self._credit_s > 0


def _decode(records: memoryview, batch: BatchHeader, settings: TopicSettings) -> float:
    """Decode a batch to validate it, and return the estimated CPU time in seconds. Raises KafkaError if it is malformed.

    A rejected batch is not charged to the CPU budget, so the client's retry is decoded and rejected as well.
    """
    try:
        size = decode(records, batch, settings)
    except DecompressedTooLarge:  # consumers can read it, and sampling must never reject such a batch
        size = settings.max_decompressed_message_bytes
    except CorruptRecordsError as error:
        validate_batch(records, settings)  # a wrong checksum or size has an error code of its own
        raise KafkaError(Code.INVALID_RECORD, str(error)) from None
    return BATCH_S + min(batch.records, CHECKED_RECORDS_MAX) * RECORD_S + (size * DECOMPRESSED_BYTE_S if batch.codec else 0)
