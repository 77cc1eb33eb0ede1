"""Applies a topic's timestamp settings to produced batches.

Depending on message.timestamp.type, records keep the producer's timestamps, within bounds, or get the log append time. Source:
LogValidator of Apache Kafka 4.
"""

from __future__ import annotations

from loggos.base.interfaces import Clock
from loggos.base.limits import CHECKED_RECORDS_MAX
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.protocols.kafka.topic_config import FOREVER, LOG_APPEND_TIME
from loggos.streams.log.batch_header import BatchHeader, set_log_append_time
from loggos.streams.log.batch_validation import checked_records, with_max_timestamp
from loggos.streams.log.compression import has_codecs
from loggos.streams.topics.settings import TopicSettings


class TimestampValidator:
    """Applies a topic's timestamp settings to one partition's produced batches: checks their bounds, or sets append times."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._settings: TopicSettings | None = None  # the settings for which the next field is valid
        self._accepted_until_ms = 0  # timestamps up to this are accepted without reading the clock

    def validate(self, records: memoryview, batch: BatchHeader, settings: TopicSettings) -> BatchHeader:
        """Check or set a batch's timestamps in place, and return its header. Raises KafkaError if the topic rejects them."""
        if settings is self._settings and 0 <= batch.first_ms <= batch.last_ms <= self._accepted_until_ms:
            return batch  # the fast path
        now_ms = self._clock.wall_ms()
        if settings.message_timestamp_type == LOG_APPEND_TIME:
            if batch.has_log_time:
                raise KafkaError(Code.INVALID_TIMESTAMP, "the batch is marked LogAppendTime, which only the broker may set")
            return set_log_append_time(records, batch, now_ms)
        if not 0 <= batch.first_ms <= batch.last_ms and not batch.has_log_time:
            batch = _fill_in_max_timestamp(records, batch, settings)
        newest_ms = now_ms + settings.message_timestamp_after_max_ms
        if batch.last_ms > newest_ms:
            reason = f"the timestamp {batch.last_ms} is after the topic's limit of {newest_ms}: check the producer's clock"
            raise KafkaError(Code.INVALID_TIMESTAMP, reason)
        if settings.message_timestamp_before_max_ms == FOREVER:
            self._settings = settings
            self._accepted_until_ms = newest_ms
        else:
            _reject_old(records, batch, settings, now_ms - settings.message_timestamp_before_max_ms)
        return batch


def _fill_in_max_timestamp(records: memoryview, batch: BatchHeader, settings: TopicSettings) -> BatchHeader:
    """Compute a batch's max timestamp from its records, and return the corrected header. Older versions of Sarama leave it at -1.

    If this broker cannot decode the batch, the first record's timestamp is used.
    """
    newest_ms = batch.first_ms
    if batch.records <= CHECKED_RECORDS_MAX and (not batch.codec or has_codecs()):
        newest_ms += max([record.time for record in checked_records(records, batch, settings)], default=0)
    return with_max_timestamp(records, batch, newest_ms)


def _reject_old(records: memoryview, batch: BatchHeader, settings: TopicSettings, oldest_ms: int) -> None:
    for record in checked_records(records, batch, settings):
        time_ms = batch.last_ms if batch.has_log_time else batch.first_ms + record.time
        if 0 <= time_ms < oldest_ms:
            reason = f"the timestamp {time_ms} is before the topic's limit of {oldest_ms} (message.timestamp.before.max.ms)"
            raise KafkaError(Code.INVALID_TIMESTAMP, reason)
