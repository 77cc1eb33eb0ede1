"""Tracks which of the cluster's tables a session's views, macros and prepared statements read.

Those tables are defined again for every statement that uses them, however indirectly. Otherwise it would get outdated rows.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.client.sql.statements import TableName

_NAME: Final = r"(?:\w+ \. )*(?P<name>\S+)"  # Of a name with spaces, only the first word is tracked.
_KIND: Final = "(?:view|macro|function)"
_CREATE: Final = re.compile(rf"(?:prepare|create (?:or replace )?(?:temp\w* )?{_KIND}(?P<keep> if not exists)?) {_NAME}")
_RENAME: Final = re.compile(rf"alter (?:view|table) (?:if exists )?{_NAME} rename to (?P<new>\S+)")


class SavedQueries:
    """The tables and the words of each saved query. Statements are given as the result of `words_of`."""

    def __init__(self) -> None:
        self._saved: dict[str, tuple[list[TableName], list[str]]] = {}

    def expand(self, tables: list[TableName], words: list[str]) -> tuple[list[TableName], set[str]]:
        """Return a statement's tables and words, together with those of all saved queries that it may use."""
        needed = list(tables)
        seen = set()
        pending = list(words)
        while pending:
            word = pending.pop()
            if word not in seen:
                seen.add(word)
                more_tables, more_words = self._saved.get(word.partition(" ")[0], ([], []))
                needed += more_tables
                pending += more_words
        return list(dict.fromkeys(needed)), seen

    def record(self, tables: list[TableName], words: list[str]) -> None:
        """Note what a successful statement has saved, renamed or dropped."""
        text = " ".join(words)
        if created := _CREATE.match(text):
            if not (created["keep"] and created["name"] in self._saved):
                self._saved[created["name"]] = (tables, words)
        elif (renamed := _RENAME.match(text)) and renamed["name"] in self._saved:
            self._saved[renamed["new"]] = self._saved.pop(renamed["name"])
        elif words[:1] == ["drop"]:
            self._saved.pop(words[-1], None)
