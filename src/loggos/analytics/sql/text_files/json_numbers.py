"""Stops a query that would sort or compare the strings of a JSON field as text, although most are numbers or dates."""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from loggos.analytics.sql.text_files.lookalikes import LOOKALIKE, NO_VALUE
from loggos.client.errors import SqlError


def _matching(texts: pa.Array, pattern: str) -> pa.Array:
    """Return the texts that match a pattern as a whole, apart from spaces around them."""
    return texts.filter(pc.match_substring_regex(texts, f"^ *(?:{pattern}) *$"))


class TextCensus:
    """Counts the strings of one field that resemble values, and those that do not."""

    def __init__(self) -> None:
        self._values = 0
        self._words = 0
        self._example = ""
        self._odd_example = ""
        self._lengths: set[int] = set()  # with 0 for any string that is not all digits

    def add(self, texts: pa.Array) -> None:
        """Count a batch of distinct strings."""
        values = _matching(texts, LOOKALIKE)
        others = texts.filter(pc.invert(pc.is_in(texts, values)))
        self._values += len(values)
        self._words += len(others) - len(_matching(others, f"{NO_VALUE}|"))
        self._lengths.update(pc.if_else(pc.ascii_is_decimal(texts), pc.binary_length(texts), 0).unique().to_pylist())
        if len(values) and not self._example:
            self._example = repr(values[0].as_py()[:40])
        if len(others) and not self._odd_example:
            self._odd_example = f" and {others[0].as_py()[:40]!r}"

    def check(self, subject: str) -> None:
        """Raise SqlError if the order of the strings as text may not be the one that the user means."""
        are_codes = len(self._lengths) == 1 and 0 not in self._lengths  # Digits of one length sort alike in both ways.
        if self._values and self._values >= self._words and not are_codes:
            advice = "cast it to DOUBLE or DATE (TRY_CAST gives NULL for an odd one), or to VARCHAR to sort it as text"
            raise SqlError(f"{subject} has strings such as {self._example}{self._odd_example}, which sort as text: {advice}")
