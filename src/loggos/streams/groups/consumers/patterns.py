"""Matches topic names against the regular expressions that members subscribe to.

Patterns are user input, and no pattern may slow a broker down. They are therefore matched by RE2, whose syntax Apache Kafka also
uses, and whose running time is linear in the length of the name. The size of a compiled pattern is bounded, and so is the number
of names that are matched before other tasks get to run.

This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from typing import Final

from loggos.base.extras import missing_extra
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.table_rows import TopicId

PATTERN_CHARACTERS_MAX: Final = 16 << 10  # length of a member's subscription pattern
PATTERN_MEMORY_BYTES: Final = 128 << 10  # per compiled pattern; then a match takes at worst about 1 ms, and typically 10 µs
PATTERN_NAMES: Final = 20  # topic names matched before yielding to the event loop


def compile_pattern(pattern: str) -> Callable[[str], bool]:
    """Return a function that tests whether a whole name matches the pattern.

    Raises KafkaError if the pattern is invalid or RE2 is not installed. Only on Linux is RE2 part of every installation.
    """
    try:
        import re2
    except ImportError:
        message = missing_extra("on this broker, a subscription by pattern", "streams")
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, message) from None
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        message = f"the pattern has {len(pattern)} characters; at most {PATTERN_CHARACTERS_MAX} are allowed"
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, message)
    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = PATTERN_MEMORY_BYTES
    try:
        compiled = re2.compile(pattern, options)
    except (re2.error, UnicodeEncodeError) as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error, re2.error) else "it is not valid Unicode"
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, f"{pattern!r} is not a valid RE2 expression: {reason}") from None
    return lambda name: compiled.fullmatch(name) is not None


class _Pattern:
    """A consumer's compiled subscription regex, with a cache of whether each topic matches it.

    `view` is the version of the cluster's topic list for which that cache is complete.
    """

    def __init__(self, matches: Callable[[str], bool]) -> None:
        self.matches = matches
        self.view = -1
        self.found: dict[str, bool] = {}  # by name, because a restore renames its topic


class PatternCache:
    """Caches the regular expressions that this broker's groups subscribe to, and the topics that match them."""

    def __init__(self, topics: Topics) -> None:
        self._topics = topics
        self._view = 0
        self._known: dict[str, _Pattern] = {}

    def topics_changed(self) -> None:
        """Record that topics may have been created, so that cached subscription regexes are matched against them on next use."""
        self._view += 1

    def match_new_topics(self, pattern: str) -> Iterator[None]:
        """Match a consumer's subscription regex against the topics that it has not been tested on, and cache the results.

        This generator yields after every few topics, so that other tasks can run. Raises KafkaError if the regex cannot be
        compiled.
        """
        known = self._known.get(pattern)
        if known is None:
            known = self._known[pattern] = _Pattern(compile_pattern(pattern))
        if known.view == self._view:
            return
        view = self._view
        present = list(self._topics.topics)
        count = 0
        for topic in present:
            if topic.name not in known.found:
                known.found[topic.name] = known.matches(topic.name)
                count += 1
                if count % PATTERN_NAMES == 0:
                    yield
        known.found = {topic.name: known.found[topic.name] for topic in present}
        known.view = view

    def topics_of(self, pattern: str) -> set[TopicId] | None:
        """Return the ids of the matching topics, or None if this broker cannot evaluate the pattern.

        This is quick if `match_new_topics` has run since the last topic change.
        """
        try:
            for _ in self.match_new_topics(pattern):
                pass
        except KafkaError:
            return None
        matching = [self._topics.named(name) for name, is_match in self._known[pattern].found.items() if is_match]
        return {topic.id for topic in matching if topic is not None}

    def retain(self, used: Collection[str]) -> None:
        """Drop the cached patterns that are not in `used`."""
        self._known = {pattern: known for pattern, known in self._known.items() if pattern in used}
