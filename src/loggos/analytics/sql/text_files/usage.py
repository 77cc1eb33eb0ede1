"""What a statement does with the columns of a CSV file."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from pathlib import Path
from typing import Any, Final, NamedTuple

from loggos.analytics.sql.language.statements import ONLY_DESCRIBES, TOKEN, TableName, text_of, words_of
from loggos.analytics.sql.text_files.column_uses import Uses, uses_of

_PREVIEW_ROWS_MIN: Final = 5_000
_DISPLAY: Final = re.compile(r"(?:select (?:\S+ [,.] )*\S+ )?from loggos_files_\d+ \. \S+(?: limit (?P<rows>\d+))?")
_ONE_TABLE: Final = re.compile(r"(select .*) from loggos_files_\d+ \. \S+((?: (?:where|group|order|limit) .*)?)")
_NEEDS_ALL_ROWS: Final = re.compile(r" (?:group by|order by|summarize|(?:count|sum|avg|min|max|median) \() ")
_SAVES_QUERY: Final = re.compile(r"prepare |create (?:or replace )?(?:temp\w* )?(?:recursive )?(?:view|macro|function) ")
_ANY_COLUMN: Final = re.compile(r"(?:select|distinct|all|by|[,.():]) \* | (?:from|table|columns|#|loggos_files_\d+) ")


def words_without_views(statement: str) -> list[str]:
    """Return the words of a rewritten statement, without the names of its files' views."""
    words = words_of(statement)
    return [word for word, schema in zip(words, ["", "", *words], strict=False) if not schema.startswith("loggos_files_")]


def saves_query(statement: str) -> bool:
    """Return whether a statement stores a query to run it later: PREPARE, or CREATE of a view, macro or function."""
    return _SAVES_QUERY.match(" ".join(words_of(statement))) is not None


class Usage(NamedTuple):
    """A rewritten statement. `words` include those of the views that it reads. The caller reads at most `rows_max` rows."""

    statement: str
    words: Collection[str]
    rows_max: int | None
    allows_misfits: bool

    def _text(self) -> str:
        return " ".join(word.replace(" ", "\0") for word in words_of(self.statement))

    def _is_direct(self, view: TableName) -> bool:
        """Return whether the statement's own text shows every use of the view."""
        own = words_of(self.statement)
        return view.schema in own and all(word in own for word in ("view", "macro", "function") if word in self.words)

    def column_uses(self, database: Any, view: TableName) -> Uses:
        """Return what the statement does with the columns of a view."""
        return uses_of(database, self.statement, view, self.words, is_direct=self._is_direct(view))

    def preview_rows(self) -> int | None:
        """Return a number of rows that is enough, if the statement only shows the first ones."""
        found = _DISPLAY.fullmatch(self._text())
        rows = (found["rows"] or self.rows_max) if found else None
        return None if rows is None else max(int(rows) + 1, _PREVIEW_ROWS_MIN)

    def may_end_early(self) -> bool:
        """Return whether the first rows of its tables may be enough for the statement. A wrong answer only costs time."""
        text = f" {self._text()} "
        if ONLY_DESCRIBES in self.words or " describe " in text or " limit 0 " in text or saves_query(self.statement):
            return True
        has_limit = self.rows_max is not None or "limit" in self.words or "fetch" in self.words
        return has_limit and not _NEEDS_ALL_ROWS.search(text)

    def may_replace(self, paths: Collection[str]) -> bool:
        """Return whether the statement is a COPY whose text names one of these local files, or a folder above it."""
        if "copy" not in self.words:
            return False
        texts = (text_of(token) for token in TOKEN.finditer(self.statement) if token.lastgroup == "string")
        targets = [os.path.realpath(target) for target in map(os.path.expanduser, texts) if os.path.exists(target)]
        return any(Path(path).resolve().is_relative_to(target) for target in targets for path in paths)

    def may_read(self, view: TableName, name: str) -> bool:
        """Return false if the statement certainly does not read a column."""
        text = self._text().removeprefix("explain ").removeprefix("analyze ")
        found = _ONE_TABLE.fullmatch(text.replace("count ( * )", "count"))
        names_whole_row = view.name.lower() in words_without_views(self.statement)
        is_named = name.lower() in self.words or names_whole_row
        return is_named or not found or not self._is_direct(view) or bool(_ANY_COLUMN.search(f"{found[1]}{found[2]} "))
