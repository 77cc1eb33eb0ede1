"""The two jobs of the tour. Lines are bytes, so any text will do."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from loggos.jobs.model import job


class WordCount:
    format, combine = "bytes", sum

    def map(self: Any, line: bytes) -> Iterator[tuple[bytes, int]]:
        self.count("words", len(words := line.split()))
        for word in words:
            yield word, 1


class InvertedIndex:
    format = "bytes"

    def map(self: Any, line: bytes) -> Iterator[tuple[bytes, str]]:
        for word in line.split():
            yield word, self.file

    def reduce(self, word: bytes, files: list[str]) -> Iterator[tuple[bytes, str]]:
        yield word, " ".join(sorted(set(files)))


word_count, inverted_index = job(WordCount), job(InvertedIndex)
