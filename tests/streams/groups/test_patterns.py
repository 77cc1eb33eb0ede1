"""Patterns of topics: what they match, what is refused, and that none takes long."""

from __future__ import annotations

import pytest

from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.groups.consumers.patterns import PATTERN_CHARACTERS_MAX, PATTERN_NAMES, PatternCache, compile_pattern
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.table_rows import Topic

NAMES = ("orders", "orders-eu.1", "Returns", "__consumer_offsets")


@pytest.mark.parametrize(
    "pattern, places",
    [
        ("orders", {0}),
        ("^orders.*$", {0, 1}),
        ("order", set()),
        ("(?i)r.*", {2}),
        (r"\Qorders-eu.\E\d+", {1}),
        ("[[:alpha:]]+", {0, 2}),
        ("(?<n>_)_.*", {3}),
        (".*", {0, 1, 2, 3}),
    ],
)
def test_whole_names_match_as_with_apache_kafka(pattern: str, places: set[int]) -> None:
    matches = compile_pattern(pattern)
    assert {place for place, name in enumerate(NAMES) if matches(name)} == places


@pytest.mark.parametrize("pattern", ["(", "a(?=b)", r"(.)\1", "a**", "a{1001}", "(?>a)", r"\u0061", "\ud800", ""])
def test_a_pattern_that_is_too_long_or_invalid_in_re2_is_rejected(pattern: str) -> None:
    with pytest.raises(KafkaError) as caught:
        compile_pattern(pattern or "a" * (PATTERN_CHARACTERS_MAX + 1))
    assert caught.value.code == Code.INVALID_REGULAR_EXPRESSION and len(caught.value.reason) > 20


@pytest.mark.parametrize("pattern", ["(a*)*b", "(a|a)*b", "(a?){120}a{120}b", "(.*a){20}.{50}b", "(x+x+)+y"])
def test_no_pattern_takes_long(pattern: str) -> None:
    """With a matcher that tries one way after another, each of these would outlive the test."""
    matches, names = compile_pattern(pattern), ["a" * 249, "x" * 249, "ab" * 124]
    for _ in range(100):
        assert not any(matches(name) for name in names[:2])


@pytest.mark.parametrize("pattern", ["(.{0,30}){30}", "(?i)\\pL{200}"])
def test_a_pattern_whose_compiled_form_is_too_large_is_rejected(pattern: str) -> None:
    with pytest.raises(KafkaError, match="too large"):
        compile_pattern(pattern)


def test_names_are_matched_a_few_at_a_time_and_once() -> None:
    topics = Topics()
    patterns = PatternCache(topics)
    for number in range(PATTERN_NAMES * 3):
        topics.topics.put(Topic(number.to_bytes(16, "big"), f"t-{number}", 1))
    assert len(list(patterns.match_new_topics("t-1.*"))) == 3
    assert len(patterns.topics_of("t-1.*") or ()) == 11
    topics.topics.put(Topic(bytes(15) + b"\xff", "t-1000", 1))
    topics.topics.drop((1).to_bytes(16, "big"))
    patterns.topics_changed()
    assert not list(patterns.match_new_topics("t-1.*")), "all but one were matched before"
    found = patterns.topics_of("t-1.*")
    assert found is not None and bytes(15) + b"\xff" in found and len(found) == 11
    patterns.retain([])
    assert len(list(patterns.match_new_topics("t-1.*"))) == 3
