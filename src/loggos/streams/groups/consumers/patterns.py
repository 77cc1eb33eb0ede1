"""Which topics match the patterns that members subscribe to.

Patterns are what people write, and brokers must stay fast whatever that is. So they are matched by RE2, whose syntax Apache Kafka
has, too: the time that it takes grows with the length of a name, never with the ways to read the pattern. What a pattern may
compile to is bounded, and so is how many names are looked at before others run again.

Pure.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator

from loggos.base.limits import PATTERN_CHARACTERS_MAX, PATTERN_MEMORY_BYTES, PATTERN_NAMES
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.topics.records import TopicId
from loggos.streams.topics.rules import Topics


def compile_pattern(pattern: str) -> Callable[[str], bool]:
    """Does a whole name match it? Wrong: nothing can, or nobody knows here."""
    try:
        import re2
    except ImportError:
        message = "this broker cannot match patterns: pip install 'loggos[streams]' where it runs, or name the topics"
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, message) from None
    if len(pattern) > PATTERN_CHARACTERS_MAX:
        message = f"a pattern of {len(pattern)} characters; at most {PATTERN_CHARACTERS_MAX} are allowed"
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, message)
    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, PATTERN_MEMORY_BYTES
    try:
        compiled = re2.compile(pattern, options)
    except (re2.error, UnicodeEncodeError) as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error, re2.error) else "it is no text"
        raise KafkaError(Code.INVALID_REGULAR_EXPRESSION, f"{pattern!r} is no regular expression of RE2: {reason}") from None
    return lambda name: compiled.fullmatch(name) is not None


class _Pattern:
    """`view`: of the topics, when all that were there had been matched."""

    def __init__(self, matches: Callable[[str], bool]) -> None:
        self.matches, self.view = matches, -1
        self.found: dict[TopicId, bool] = {}


class PatternCache:
    """Those that this broker's groups have, with what was found."""

    def __init__(self, topics: Topics) -> None:
        self._topics, self._view = topics, 0
        self._known: dict[str, _Pattern] = {}

    def topics_changed(self) -> None:
        """What came since has to be matched."""
        self._view += 1

    def match_new_topics(self, pattern: str) -> Iterator[None]:
        """Match it with the topics that it does not know of, a few at each step. Wrong: that cannot be done."""
        known = self._known.get(pattern)
        if known is None:
            known = self._known[pattern] = _Pattern(compile_pattern(pattern))
        if known.view == self._view:
            return
        view, present, count = self._view, list(self._topics.topics), 0
        for topic in present:
            if topic.id not in known.found:
                known.found[topic.id] = known.matches(topic.name)
                count += 1
                if count % PATTERN_NAMES == 0:
                    yield
        known.found = {topic.id: known.found[topic.id] for topic in present}
        known.view = view

    def topics_of(self, pattern: str) -> set[TopicId] | None:
        """Those that match it. At once, if it was learnt before. None: nobody can say that here."""
        try:
            for _ in self.match_new_topics(pattern):
                pass
        except KafkaError:
            return None
        return {topic for topic, is_match in self._known[pattern].found.items() if is_match and topic in self._topics.topics}

    def retain(self, used: Collection[str]) -> None:
        """Forget the others."""
        self._known = {pattern: known for pattern, known in self._known.items() if pattern in used}
