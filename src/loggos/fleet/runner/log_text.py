"""How captured output is shown to people, and what a search for a text finds in it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

NOTICES: Final = "loggos"  # the stream in which a task's shim reports dropped lines
STREAM_NAMES: Final = ("stdout", "stderr", NOTICES)
NEVER_US: Final = 1 << 62
CONTROL_SEQUENCE: Final = r"\x1b\[[0-?]*[ -/]*[@-~]"  # ECMA-48, section 5.4: colours and movements of the cursor
_CONTROL_SEQUENCES: Final = re.compile(CONTROL_SEQUENCE)
_NOT_LETTERS: Final = re.compile(r"[\W\d]+")


def readable(raw: str) -> str:
    """Return output without colours, and with only the last state of each progress bar."""
    text = _CONTROL_SEQUENCES.sub("", raw) if "\x1b" in raw else raw
    return "\n".join(map(_last_states, text.split("\n"))) if "\r" in text else text


def _last_states(line: str) -> str:
    """Drop what a carriage return overwrites with the same words. Other text stays, so that no output can hide another."""
    states = [(state, _NOT_LETTERS.sub("", state)) for state in line.split("\r") if state.strip()]
    return "\r".join(state for (state, words), (_, following) in pairwise([*states, ("", None)]) if words != following)


def contains(raw: str, texts: Sequence[str], ignores_case: bool) -> bool:
    """Return whether the readable form of output contains any of `texts`."""
    text = readable(raw).lower() if ignores_case else readable(raw)
    return any((each.lower() if ignores_case else each) in text for each in texts)


def find_texts(block: bytes, texts: Sequence[str], ignores_case: bool) -> list[int] | None:
    """Return the positions at which raw output has any of `texts`, or None if only `contains` can tell which lines have."""
    if b"\x1b" in block or (ignores_case and not all(text.isascii() for text in texts)):
        text = _CONTROL_SEQUENCES.sub("", block.decode(errors="replace"))
        return None if any((each.lower() in text.lower()) if ignores_case else (each in text) for each in texts) else []
    block = block.lower() if ignores_case else block
    hits = []
    for text in texts:
        wanted = (text.lower() if ignores_case else text).encode()
        position = block.find(wanted)
        while 0 <= position < len(block):
            hits.append(position)
            position = block.find(wanted, block.find(b"\n", position) + 1 or len(block))
    return hits
