"""Chooses the type of a column of text cells from all of them, and returns the SQL that converts it.

One scan collects the kinds of cell in each column of each file. A column gets a type only if every cell fits it. The decimal mark
and the order of day and month are decided for each file, because the files of one pattern may come from different programs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Flag, auto
from functools import reduce
from operator import or_
from typing import Any, Final

from loggos.analytics.sql.files import FILE
from loggos.analytics.sql.statements import quote_name, quote_text
from loggos.client.errors import SqlError

_DECIMAL_DIGITS: Final = 38


class Kind(Flag):
    """What a cell can be read as. The last four only qualify another kind."""

    TEXT = auto()
    BOOLEAN = auto()
    YES = auto()
    NO = auto()  # in a column without any yes, NO may be Norway and F female
    TIME = auto()
    INTEGER = auto()
    HUGE = auto()  # an integer beyond BIGINT
    FLOAT = auto()  # without a mark: 1e5, NaN
    POINT = auto()  # 1.5, 1,234.5
    COMMA = auto()  # 1,5, 1.234,5
    POINT_OR_GROUP = auto()  # 1.234
    COMMA_OR_GROUP = auto()  # 1,234
    POINT_GROUPS = auto()  # 1.234.567, which may as well be an address or a version
    DATE = auto()  # with only one reading
    DAY_FIRST = auto()
    MONTH_FIRST = auto()
    DOTTED = auto()  # 01.02.2026: countries that write dots put the day first
    EITHER_FIRST = auto()
    LONG = auto()  # more digits than a DOUBLE keeps
    WITH_TIME = auto()
    WITH_ZONE = auto()
    SHORT_YEAR = auto()


_WHOLE: Final = Kind.INTEGER | Kind.HUGE | Kind.LONG
_EITHER_MARK: Final = _WHOLE | Kind.FLOAT | Kind.POINT_OR_GROUP | Kind.COMMA_OR_GROUP
_NUMBERS: Final = _EITHER_MARK | Kind.POINT | Kind.COMMA | Kind.POINT_GROUPS
_ORDERS: Final = Kind.DAY_FIRST | Kind.MONTH_FIRST
_DATES: Final = Kind.DATE | _ORDERS | Kind.DOTTED | Kind.EITHER_FIRST | Kind.WITH_TIME | Kind.WITH_ZONE | Kind.SHORT_YEAR

_BLANK: Final = "[\u00a0\u2009\u202f'\u2019]"  # thousands separators; an ordinary space also occurs in phone numbers
_LEAD: Final = r"[-+]?[1-9]\d{0,2}"
_EXPONENT: Final = r"[eE][-+]?\d{1,3}"
_ISO: Final = r"\d{4}[-/]\d\d?[-/]\d\d?"
_MONTH: Final = "[A-Za-z]{3,9}"
_CLOCK: Final = r"\d\d?:\d\d(:\d\d(\.\d+)?)?"
_CLOCKS: Final = ("", " %H:%M:%S", " %H:%M", " %H:%M:%S.%f", " %I:%M:%S %p", " %I:%M %p")
_NAMED: Final = ("%d-%b-%y", "%d-%b-%Y", "%d %b %Y", "%d %B %Y", "%b %d, %Y", "%B %d, %Y", "%Y.%m.%d", "%Y-%m-%d")


@dataclass(frozen=True, slots=True)
class Spelling:
    """What the query states about the cells. `formats` are for strptime."""

    decimal: str = ""
    formats: tuple[str, ...] = ()


def _union(kinds: Iterable[Kind]) -> Kind:
    return reduce(or_, kinds, Kind(0))


def _cell(name: str) -> str:
    text = quote_name(name)
    return f"(CASE WHEN {text} >= '!' AND {text} NOT LIKE '% ' THEN {text} ELSE nullif(trim({text}), '') END)"  # trim is slow


def _matches(cell: str, pattern: str) -> str:
    return f"regexp_full_match({cell}, {quote_text(pattern)})"


def _case(*branches: tuple[str, Kind | str], otherwise: Kind = Kind.TEXT) -> str:
    whens = " ".join(f"WHEN {test} THEN {then.value if isinstance(then, Kind) else then}" for test, then in branches)
    return f"(CASE {whens} ELSE {otherwise.value} END)"


def _flag(cell: str, pattern: str, kind: Kind) -> str:
    return _case((_matches(cell, pattern), kind), otherwise=Kind(0))


def _parsed(cell: str, formats: Iterable[str]) -> str:
    """Return SQL for the time in a cell, or NULL. A format without a time of day may be followed by one."""
    clocked = [each + clock for each in formats for clock in (("",) if "%M" in each else _CLOCKS)]
    return f"try_strptime({cell}, [{', '.join(map(quote_text, clocked))}])"


def _ordered(cell: str, order: Kind) -> str:
    slashed = rf"regexp_replace({cell}, '^(\d+)[-./ ](\d+)[-./ ](\d+),?', '\1/\2/\3')"
    first = "%m/%d" if order is Kind.MONTH_FIRST else "%d/%m"
    return _parsed(slashed, [f"{first}/%y", f"{first}/%Y"])


def _fraction(mark: str, group: str) -> str:
    return rf"[-+]?(0|[1-9]\d*)[{mark}]\d+({_EXPONENT})?|{_LEAD}(([{group} ]|{_BLANK})\d{{3}})+[{mark}]\d+"


def _kind_sql(cell: str, spelling: Spelling) -> str:
    """Return SQL for the Kind of a cell. Digits with a leading zero, and phone numbers with a plus sign, are text."""
    day = _ordered(cell, Kind.DAY_FIRST)
    month = _ordered(cell, Kind.MONTH_FIRST)
    order = _case(
        (f"{day} IS NULL", _case((f"{month} IS NOT NULL", Kind.MONTH_FIRST))),
        (f"{month} IS NULL", Kind.DAY_FIRST),
        (f"{day} = {month}", Kind.DATE),
        (_matches(cell, r"\d+\..*"), Kind.DOTTED),
        otherwise=Kind.EITHER_FIRST,
    )
    clock = _flag(cell, ".*:.*", Kind.WITH_TIME)
    zone = _flag(cell, r".*:.*[-+A-Z].*", Kind.WITH_ZONE)
    short = _flag(cell, r"\d+\D\d+\D\d\d(\D.*)?", Kind.SHORT_YEAR)
    long = _flag(cell, r"[-+0.,]*[1-9]([.,]?\d){16,}[.,]?[1-9]0*", Kind.LONG)
    wide = _case((f"TRY_CAST({cell} AS BIGINT) IS NULL", Kind.HUGE | Kind.LONG), otherwise=Kind.INTEGER | Kind.LONG)
    iso = _matches(cell, rf"{_ISO}([T ]{_CLOCK}(Z| UTC|[-+]\d\d(:?\d\d)?)?)?")
    named = _matches(cell, rf"(\d\d?(-{_MONTH}-|\s+{_MONTH}\s+\d\d)\d\d|{_MONTH}\s+\d\d?,\s+\d{{4}}|\d{{4}}([-.]\d\d?){{2}}).*")
    return _case(
        (f"{cell} IS NULL", Kind(0)),
        *[(f"{_parsed(cell, [each])} IS NOT NULL", f"{_format_kind(each).value} | {clock}") for each in spelling.formats],
        # These two only save the commonest cells the regular expressions.
        (f"{cell} LIKE '____-__-__' AND TRY_CAST({cell} AS DATE)::VARCHAR = {cell}", Kind.DATE),
        (f"{cell} < ':' AND strlen({cell}) < 16 AND TRY_CAST({cell} AS BIGINT)::VARCHAR = {cell}", Kind.INTEGER),
        (_matches(cell, rf"-?(0|[1-9]\d{{0,14}})|\+(0|[1-9]\d{{0,5}})|{_LEAD}({_BLANK}\d{{3}}){{1,4}}"), Kind.INTEGER),
        (_matches(cell, rf"{_LEAD}\.\d{{3}}"), Kind.POINT_OR_GROUP),
        (_matches(cell, rf"{_fraction('.', ',')}|-?\.\d+|-?\d+\.|{_LEAD}(,\d{{3}}){{2,4}}"), f"{Kind.POINT.value} | {long}"),
        (f"{iso} AND TRY_CAST({cell} AS TIMESTAMP) IS NOT NULL", f"{Kind.DATE.value} | {clock} | {zone}"),
        (f"lower({cell}) IN ('true', 'false')", Kind.BOOLEAN),
        (f"lower({cell}) IN ('yes', 't')", Kind.YES),
        (f"lower({cell}) IN ('no', 'f')", Kind.NO),
        (_matches(cell, rf"(?i)[-+]?(nan|inf|infinity|[1-9]\d*{_EXPONENT})"), Kind.FLOAT),
        ("NOT " + _matches(cell, r"([-+]|[A-Za-z]{3,9} )?\d.*"), Kind.TEXT),
        (_matches(cell, r"-?[1-9]\d{15,37}"), wide),
        (_matches(cell, rf"{_LEAD},\d{{3}}"), Kind.COMMA_OR_GROUP),
        (_matches(cell, _fraction(",", ".")), f"{Kind.COMMA.value} | {long}"),
        (_matches(cell, rf"{_LEAD}(\.\d{{3}}){{2,4}}"), Kind.POINT_GROUPS),
        (f"{_matches(cell, _CLOCK)} AND TRY_CAST({cell} AS TIME) IS NOT NULL", Kind.TIME),
        (_matches(cell, r"((\d\d?[-./ ]){2}\d{4}|(\d\d?/){2}\d\d|(\d\d[-.]){2}\d\d)(,? .*)?"), f"{order} | {clock} | {short}"),
        (named, _case((f"year({_parsed(cell, _NAMED)}) >= 1000", f"{Kind.DATE.value} | {clock}"))),  # A failed parse is slow.
    )


def _format_kind(text: str) -> Kind:
    has_time = any(code in text for code in ("%H", "%I", "%-H", "%-I"))
    return Kind.DATE | (Kind.WITH_TIME if has_time else Kind(0)) | (Kind.WITH_ZONE if "%z" in text.lower() else Kind(0))


class CellTypes:
    """The types of the text columns `names` of the table expression `rows`, which is scanned here.

    `delimiters` has the CSV delimiter by path, as far as it is known. `words` are those of the query, in lower case.
    """

    def __init__(
        self,
        database: Any,
        rows: str,
        names: Sequence[str],
        spelling: Spelling,
        delimiters: Mapping[str, str],
        words: Collection[str],
        warn: Callable[[str], None],
    ) -> None:
        self._database = database
        self._rows = rows
        self._spelling = spelling
        self._delimiters = delimiters
        self._words = words
        self._warn = warn
        self._kinds: dict[str, dict[str, Kind]] = {name: {} for name in names}  # by column and path
        self._examples: dict[tuple[str, str, Kind], str] = {}
        self._marks: dict[str, Kind] = defaultdict(lambda: Kind(0))  # the decimal marks that each file's numbers prove
        if names:
            self._scan(names)

    def _scan(self, names: Sequence[str]) -> None:
        # All cells pass through one expression, because planning one for each column of a wide file takes longer than the scan.
        cells = f"SELECT {FILE}, unnest(range({len(names)})) AS place, unnest([{', '.join(map(_cell, names))}]) AS cell"
        kind = _kind_sql("cell", self._spelling)
        query = f"SELECT {FILE}, place, {kind}, left(first(cell), 40) FROM ({cells} FROM {self._rows}) GROUP BY ALL ORDER BY ALL"
        for path, place, value, example in self._database.execute(query).fetchall():
            by_path = self._kinds[names[place]]
            by_path[path] = by_path.get(path, Kind(0)) | Kind(value)
            self._examples[names[place], path, Kind(value)] = example
        for by_path in self._kinds.values():
            for path, kinds in by_path.items():
                if kinds in _NUMBERS:
                    self._marks[path] |= kinds & (Kind.POINT | Kind.COMMA)

    def note_decimal_point(self, path: str) -> None:
        """Record that a column which was not scanned proves a file's decimal mark."""
        self._marks[path] |= Kind.POINT

    def expression(self, name: str, declared: str = "") -> str:
        """Return SQL for a column's values. Raises SqlError if the query names a column whose dates have two readings."""
        kinds = _union(self._kinds[name].values())
        converted = None
        if kinds and kinds in _NUMBERS:
            converted = self._numbers(name, declared)
        elif kinds and kinds in _DATES:
            converted = self._dates(name, kinds, is_needed=bool(declared) or name.lower() in self._words)
        elif kinds is Kind.TIME:
            converted = f"{_cell(name)}::TIME"
        elif kinds in Kind.BOOLEAN | Kind.YES | Kind.NO and kinds not in (Kind(0), Kind.YES, Kind.NO):
            converted = f"{_cell(name)}::BOOLEAN"
        elif kinds & (_NUMBERS | _DATES) and name.lower() in self._words and not declared:
            odd = ~_NUMBERS if kinds & _NUMBERS else ~_DATES
            if Kind.TEXT in kinds:
                odd = Kind.TEXT
            self._warn(f"{self._example(name, odd)}, so it is text and sorts as text: pass nullstr= or types= to read_csv")
        converted = converted or quote_name(name)
        return f"CAST({converted} AS {declared})" if declared else converted

    def _example(self, name: str, kinds: Kind, path: str = "") -> str:
        return next(
            f"the column {name} of {its_path} has {cell!r}"
            for (its_name, its_path, kind), cell in self._examples.items()
            if its_name == name and kind & kinds and path in ("", its_path)
        )

    def _numbers(self, name: str, declared: str) -> str | None:
        texts = {}
        is_whole = True
        for path, kinds in self._kinds[name].items():
            mark = self._decimal_mark(name, path, kinds)
            if not mark:
                advice = "name the decimal mark, as in read_csv(…, decimal_separator=',')"
                unclear = Kind.COMMA | Kind.COMMA_OR_GROUP | Kind.POINT_GROUPS
                example = self._example(name, kinds & unclear or Kind.POINT, path)
                self._warn(f"{example}, whose value is unclear, so the column is text: {advice}")
                return None
            is_whole &= kinds in _WHOLE | (Kind.COMMA_OR_GROUP if mark == "." else Kind.POINT_OR_GROUP | Kind.POINT_GROUPS)
            groups = quote_text(f"{_BLANK}|[ {',' if mark == '.' else '.'}]")
            texts[path] = f"replace(regexp_replace({_cell(name)}, {groups}, '', 'g'), ',', '.')"
        text = _by_file(texts)
        kinds = _union(self._kinds[name].values())
        if declared:
            return text
        if is_whole:
            return f"{text}::{'HUGEINT' if Kind.HUGE in kinds else 'BIGINT'}"
        return f"{text}::{self._exact_type(name, text) if Kind.LONG in kinds else 'DOUBLE'}"

    def _decimal_mark(self, name: str, path: str, kinds: Kind) -> str:
        """Return the decimal mark of a column in one file, or "" if it is unclear."""
        stated = {".": Kind.POINT, ",": Kind.COMMA}.get(self._spelling.decimal)
        own = kinds & (Kind.POINT | Kind.COMMA)
        marks = own | stated if stated else own or self._marks[path]
        delimiter = self._delimiters.get(path, ",")
        if marks is Kind.COMMA and (stated or own or delimiter != ","):
            if delimiter == "," and not stated:
                advice = "pass decimal_separator=',' or types= to read_csv"
                self._warn(f"{self._example(name, Kind.COMMA)}, which is read with a decimal comma: {advice}")
            return ","
        if kinds & (Kind.COMMA | Kind.POINT_GROUPS) or stated is Kind.COMMA:
            return ""
        if marks is not Kind.POINT and Kind.COMMA_OR_GROUP in kinds:
            return ""
        if marks is not Kind.POINT and Kind.POINT_OR_GROUP in kinds and (delimiter == ";" or marks):
            advice = "pass decimal_separator= to read_csv"
            self._warn(f"{self._example(name, Kind.POINT_OR_GROUP)}, which is read with a decimal point: {advice}")
        return "."

    def _exact_type(self, name: str, text: str) -> str:
        lengths = ", ".join(f"max(length(split_part(ltrim({text}, '+-'), '.', {part})))" for part in (1, 2))
        query = f"SELECT {lengths}, bool_or(regexp_matches({text}, '[A-Za-z]')) FROM {self._rows}"
        [(whole, scale, has_letters)] = self._database.execute(query).fetchall()
        if whole + scale <= _DECIMAL_DIGITS and not has_letters:
            return f"DECIMAL({_DECIMAL_DIGITS}, {scale})"
        self._warn(f"{self._example(name, Kind.LONG)}, which is rounded to a DOUBLE: pass types= to read_csv")
        return "DOUBLE"

    def _dates(self, name: str, everywhere: Kind, *, is_needed: bool) -> str | None:
        advice = "name the order, as in read_csv(…, dateformat='%d/%m/%Y') or '%m/%d/%Y'"
        cell = _cell(name)
        if Kind.WITH_ZONE in everywhere:
            result = "TIMESTAMPTZ"
        elif Kind.WITH_TIME in everywhere:
            result = "TIMESTAMP"
        else:
            result = "DATE"
        stated = [_parsed(cell, [each]) for each in self._spelling.formats]
        iso = f"CASE WHEN {_matches(cell, _ISO + '.*[^Mm]|' + _ISO)} THEN TRY_CAST({cell} AS {result}) END"
        changed = f"CASE WHEN {cell} IS NOT NULL THEN error('a file changed while it was read: run the query again') END"
        values = {}
        borrowed = ""
        for path, kinds in self._kinds[name].items():
            order = kinds & _ORDERS or (everywhere & _ORDERS if Kind.EITHER_FIRST in kinds else Kind.DAY_FIRST)
            defies_format = bool(stated) and bool(kinds & (_ORDERS | Kind.EITHER_FIRST))
            if len(order) != 1 or defies_format:
                example = self._example(name, kinds & _ORDERS or Kind.EITHER_FIRST, path)
                doubt = "which is not in the given format" if defies_format else "and the order of day and month is unclear"
                if is_needed:
                    raise SqlError(f"{example}, {doubt}: {advice}")
                self._warn(f"{example}, {doubt}, so the column is text: {advice}")
                return None
            if Kind.EITHER_FIRST in kinds and not kinds & _ORDERS:
                borrowed = path
            readings = [*stated, iso, _ordered(cell, order), _parsed(cell, _NAMED), changed]
            values[path] = f"coalesce({', '.join(f'({each})::{result}' for each in readings)})"
        if borrowed:
            self._warn(f"{self._example(name, Kind.EITHER_FIRST, borrowed)}, which is read as in the other files: {advice}")
        if Kind.SHORT_YEAR in everywhere:
            self._warn(f"{self._example(name, Kind.SHORT_YEAR)}, whose last part is read as a year from 1969 to 2068: {advice}")
        return _by_file(values)


def _by_file(expressions: Mapping[str, str]) -> str:
    """Return one SQL expression that evaluates each path's own."""
    paths = defaultdict(list)
    for path, expression in expressions.items():
        paths[expression].append(quote_text(path))
    if len(paths) == 1:
        return next(iter(paths))
    branches = [f"WHEN {FILE} IN ({', '.join(own)}) THEN {expression}" for expression, own in paths.items()]
    return f"(CASE {' '.join(branches)} END)"
