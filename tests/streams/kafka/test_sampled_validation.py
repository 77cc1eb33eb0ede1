"""The CPU budget of sampled validation."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.kafka.sampled_validation import Validator
from loggos.streams.log.batch_header import header
from loggos.streams.log.batch_validation import validate_batch
from loggos.streams.topics.settings import FULL, TopicSettings
from tests.streams.log.test_batch_validation import KEYED, PLAIN, batch
from tests.streams.log.test_timestamps import EARLIER, LATER, timed


class Connection:
    """Only its identity matters."""


def test_bulk_traffic_is_sampled_but_new_connections_and_slow_traffic_are_checked() -> None:
    clock: Any = SimpleNamespace(monotonic=lambda: 0.0)
    validator = Validator(clock)
    bulk = Connection()
    good = memoryview(batch(KEYED * 10_000, records=10_000))
    bad = memoryview(batch(KEYED * 2 + b"\0", records=2))
    for _ in range(5):
        validator.check(good, header(good), PLAIN, bulk)
    validator.check(bad, header(bad), PLAIN, bulk)  # the budget is spent
    with pytest.raises(KafkaError):
        validator.check(bad, header(bad), PLAIN, Connection())
    clock.monotonic = lambda: 10.0
    with pytest.raises(KafkaError):
        validator.check(bad, header(bad), PLAIN, bulk)


@pytest.mark.parametrize("settings", [PLAIN, TopicSettings(loggos_record_validation=FULL)], ids=["sampled", "full"])
@pytest.mark.parametrize(("bodies", "newest_ms"), [([EARLIER], 99), ([LATER], 101), ([KEYED, LATER, EARLIER], 101)])
@pytest.mark.parametrize("claimed_ms", [100, 500])
def test_a_wrong_max_timestamp_is_corrected(
    settings: TopicSettings, bodies: list[bytes], newest_ms: int, claimed_ms: int
) -> None:
    clock: Any = SimpleNamespace(monotonic=lambda: 0.0)
    records = timed(100, claimed_ms, b"".join(bodies), records=len(bodies))
    Validator(clock).check(records, header(records), settings, Connection())
    assert validate_batch(records, settings).last_ms == newest_ms
    assert validate_batch(records, settings) == header(records)


def test_correcting_a_max_timestamp_hides_no_damage() -> None:
    clock: Any = SimpleNamespace(monotonic=lambda: 0.0)
    records = timed(100, 100, KEYED + LATER, records=2)
    records[-2] = ord("w")
    with pytest.raises(KafkaError) as caught:
        Validator(clock).check(records, header(records), PLAIN, Connection())
    assert caught.value.code == Code.CORRUPT_MESSAGE
