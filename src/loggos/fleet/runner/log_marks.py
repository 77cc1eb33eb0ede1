"""Finds where the entries of a stream begin, while it is captured. An entry is a line, or all lines of a traceback.

A mark is an offset with a time. From there to the next mark, either each line is an entry, or all bytes are one. Marks are never
changed, so every reader finds the same entries, wherever it begins. A line is judged by as much of it as has arrived.

A traceback is recognised by a small state machine. A line that matches one of _OPENERS starts it, and _STEPS says which lines
continue it in each state:

- "frames": the indented frames of a Python traceback. The first other line is its exception.
- "rest": what may follow an exception, such as the frames of Java and Node.js, or the details of an SQL error.
- "chained": between two chained Python tracebacks.
- "go": the stacks of goroutines.

The lines just before a traceback, such as a log message, belong to it if they introduce it (`_lead` and `_is_header`).
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from loggos.fleet.runner.log_text import CONTROL_SEQUENCE

JOIN_US: Final = 1_000_000  # After a longer pause, a line does not continue the entry before it.
LINE_US_MAX: Final = 60_000_000  # An unfinished line is cut after this time, and its later bytes are another entry.
ENTRY_BYTES: Final = 64 << 10  # a longer entry is cut at the next opportunity
_JUDGED_BYTES: Final = 300  # Only this much of the start of a line is matched against the patterns.
_LEAD_LINES: Final = 8  # This many lines before a traceback are searched for its introduction.

_COLOURS: Final = re.compile(CONTROL_SEQUENCE.encode())
_CHAIN: Final = rb"During handling of the above exception|The above exception was the direct cause"
# The lines that start a traceback: "python", "group", "file" and "chain" are Python's, "at" is a frame of Java or Node.js, and
# "panic" and "goroutine" are Go's.
_OPENERS: Final = {
    "python": rb"Traceback \(most recent call",
    "group": rb" +\+ Exception Group Traceback",
    "file": rb' +File "',
    "at": rb"[ \t]+at ",
    "panic": rb"panic: |fatal error: ",
    "goroutine": rb"goroutine \d+ \[",
    "chain": _CHAIN,
}
_OPENER: Final = re.compile(b"|".join(b"(?P<%s>%s)" % (name.encode(), pattern) for name, pattern in _OPENERS.items()))
# Finds the next line that may open a traceback. A line that starts with a colour code may, once that code is removed.
_NEXT_OPENER: Final = re.compile(rb"\n(?:[ \t]*\x1b|%s)" % b"|".join(_OPENERS.values()))
# The state after each opener. After any other it is "rest".
_FIRST_STATES: Final = {"python": "frames", "file": "frames", "panic": "go", "goroutine": "go", "chain": "chained"}
# An indented or empty line, Java's "Caused by", the end of a Node.js error, or the details from PostgreSQL or SQLAlchemy.
_REST: Final = rb"\s|Caused by: |\}\s*$|Node\.js v|(DETAIL|HINT|CONTEXT|LINE \d+):|\[(SQL|parameters):|\(Background on"
# An indented or empty line, a fixed phrase of Go's runtime, a call like "main.run(", or a name whose line is still unfinished.
_GO: Final = rb"\s|goroutine |created by |\[signal |exit status |panic\(|[\w/%-]+\.[\w./*%-]*[(\[]|[\w./*%()-]+\Z"
# By state, the lines that continue a traceback, each with the following state.
_STEPS: Final = {
    "frames": ((re.compile(rb" +[^ |+]| +\Z"), "frames"), (re.compile(b""), "rest")),
    "rest": ((re.compile(_CHAIN), "chained"), (re.compile(_REST), "rest")),
    "chained": ((re.compile(rb"\r?\n"), "chained"), (re.compile(b"Traceback"), "frames"), (re.compile(b""), "rest")),
    "go": ((re.compile(_GO), "go"),),
}
# What precedes a traceback in the same write: Node's excerpt of the source, a message with a Java exception, or one line.
_LEAD: Final = re.compile(rb"(?m)^(?:\S+:\d+\n.*\n\s*\^+\n(?:.*\n){1,5}|.+\n(?:[\w$]+\.)+[\w$]*(?:Exception|Error)\b.*\n|.+\n)\Z")
# A log line with one of these words may introduce a traceback.
_ALARM: Final = re.compile(rb"(?i)error|exception|fail|fatal|critical|panic|warn")
_CHARACTER_BYTES_MAX: Final = 4  # in UTF-8


class Mark(NamedTuple):
    """The start of entries that were captured at `time_us`. With `is_one_entry`, all bytes up to the next mark are one entry."""

    offset: int
    is_one_entry: bool
    time_us: int


class Marker:
    """Marks one stream, from the start of a line. Times must not decrease."""

    def __init__(self) -> None:
        self._state = ""  # within a traceback, a key of _STEPS
        self._entry = Mark(offset=0, is_one_entry=False, time_us=0)  # where the last entry begins
        self._line = b"\n"  # the start of the last line, if that is an entry of its own
        self._is_mid_line = False
        self._last_us = 0

    def mark(self, data: bytes, offset: int, now_us: int) -> list[Mark]:
        """Return the marks for `data`, the next bytes of the stream, which begin at `offset`.

        The first mark may be before `offset`, if the last line of an earlier write turns out to introduce a traceback.
        """
        position = self._first_line(data, offset, now_us)
        marks: list[Mark] = []
        plain_from = position  # no line from here on is part of a traceback
        ended_at = -1  # the number of marks when a traceback last ended
        while position < len(data):
            end = data.find(b"\n", position) + 1 or len(data)
            line = _COLOURS.sub(b"", data[position : min(end, position + _JUDGED_BYTES)])
            if self._state:  # Within a traceback: this line continues it, or is judged again as an ordinary one.
                self._state = next((state for pattern, state in _STEPS[self._state] if pattern.match(line)), "")
                if not self._state:
                    plain_from = position
                    ended_at = len(marks)
                    continue
                if offset + position - self._entry.offset >= ENTRY_BYTES:
                    self._begin(marks, Mark(offset + position, True, now_us))
            elif opener := _OPENER.match(line):  # A traceback begins.
                kind = opener.lastgroup or ""
                self._state = _FIRST_STATES.get(kind, "rest")
                if kind == "chain" and ended_at >= 0:  # The lines in between were the rest of an exception's message.
                    del marks[ended_at:]
                elif position == plain_from and ended_at < 0 and self._is_header(kind, now_us):
                    self._begin(marks, self._entry._replace(is_one_entry=True))
                else:
                    start = position if kind == "panic" else _lead(data, plain_from, position)
                    self._begin(marks, Mark(offset + start, True, now_us))
            else:  # Ordinary lines need one mark, up to the next line that may open a traceback.
                if position == plain_from:
                    marks.append(Mark(offset + position, False, now_us))
                following = _NEXT_OPENER.search(data, end - 1)
                end = following.start() + 1 if following else len(data)
            position = end
        if marks and not self._state:  # Remember the last line, which may introduce a traceback in the next write.
            start = max(data.rfind(b"\n", 0, -1) + 1, plain_from)
            self._entry = Mark(offset + start, False, now_us)
            self._line = data[start : start + _JUDGED_BYTES]
        self._is_mid_line = not data.endswith(b"\n")
        return marks

    def _first_line(self, data: bytes, offset: int, now_us: int) -> int:
        """Return the first position in `data` at which an entry can begin, which is after the rest of an unfinished line.

        A pause, or an unfinished line that is too long or too old, also ends the present traceback.
        """
        has_paused = now_us - self._last_us > JOIN_US
        self._last_us = now_us
        is_overdue = offset - self._entry.offset >= ENTRY_BYTES or now_us - self._entry.time_us > LINE_US_MAX
        if has_paused or (self._is_mid_line and is_overdue):
            self._state = ""
            self._line = b"\n"
        if not self._is_mid_line:
            return 0
        if is_overdue:  # The unfinished line is cut here.
            return _first_character(data)
        return data.find(b"\n") + 1 or len(data)

    def _is_header(self, kind: str, now_us: int) -> bool:
        """Return whether the last line of an earlier write introduces the traceback that begins here."""
        if self._entry.is_one_entry or now_us - self._entry.time_us > JOIN_US or not self._line.strip():
            return False
        # A bare frame always follows its message. A Go panic has no introduction. Any other needs a line that sounds like an
        # error.
        return kind in ("at", "file") or (kind != "panic" and bool(_ALARM.search(self._line)))

    def _begin(self, marks: list[Mark], mark: Mark) -> None:
        marks.append(mark)
        self._entry = mark


def _first_character(data: bytes) -> int:
    """Return the first position that is not within a UTF-8 character, or 0 if there is none nearby."""
    for position, byte in enumerate(data[:_CHARACTER_BYTES_MAX]):
        is_continuation = byte >> 6 == 0b10
        if not is_continuation:
            return position
    return 0


def _lead(data: bytes, floor: int, position: int) -> int:
    """Return where the lines begin that introduce the traceback at `position`. None begins before `floor`."""
    start = position
    for _ in range(_LEAD_LINES):  # Each turn goes back one line.
        previous_newline = data.rfind(b"\n", floor, max(start - 1, floor))
        start = max(previous_newline + 1, floor)
    lead = _LEAD.search(data, start, position)
    return lead.start() if lead else position
