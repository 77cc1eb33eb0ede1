"""The two jobs of the tour. They read lines as bytes, so any text works as input."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from loggos.jobs.model import job


class WordCount:
    """A sample MapReduce job that counts the occurrences of each word."""

    format = "bytes"
    combine = sum

    def map(self: Any, line: bytes) -> Iterator[tuple[bytes, int]]:
        """Emit each word with the count 1."""
        words = line.split()
        self.count("words", len(words))
        for word in words:
            yield word, 1


class InvertedIndex:
    """A sample MapReduce job that lists the files in which each word occurs."""

    format = "bytes"

    def map(self: Any, line: bytes) -> Iterator[tuple[bytes, str]]:
        """Emit each word with the name of its file."""
        for word in line.split():
            yield word, self.file

    def reduce(self, word: bytes, files: list[str]) -> Iterator[tuple[bytes, str]]:
        """Emit a word with its distinct files."""
        yield word, " ".join(sorted(set(files)))


word_count = job(WordCount)
inverted_index = job(InvertedIndex)
