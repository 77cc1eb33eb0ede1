"""Numbers with their nouns, for messages."""

from __future__ import annotations


def counted(count: int, noun: str, plural: str = "") -> str:
    """Return "1 task" or "2 tasks". `plural` is for words that do not just gain an s."""
    return f"{count:,} {noun if count == 1 else plural or noun + 's'}"
