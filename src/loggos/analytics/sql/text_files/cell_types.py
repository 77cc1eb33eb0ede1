"""Chooses the type of a column of text cells from all of them, and returns the SQL that converts it.

One scan collects the kinds of cell in each column of each file. A column gets a type only if every cell fits it. The decimal mark
and the order of day and month are decided for each file, because the files of one pattern may come from different programs.

Nothing is guessed. If the cells leave a column's values open, or if a column of numbers or dates has other cells too, the result
is a `Doubt`, which stops the statements that depend on it.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Flag, auto
from functools import reduce
from operator import or_
from typing import Any, Final, NamedTuple

from loggos.analytics.sql.file_access.column_names import FILE
from loggos.analytics.sql.language.statements import quote_name, quote_text
from loggos.analytics.sql.text_files.column_uses import Use
from loggos.analytics.sql.text_files.lookalikes import LOOKALIKE, NO_VALUE, PADDED, SIGNED
from loggos.base.plurals import counted

_DECIMAL_DIGITS: Final = 38


class Kind(Flag):
    """What a cell can be read as. The last four only qualify another kind."""

    TEXT = auto()
    NO_VALUE = auto()  # n/a, #DIV/0!
    PADDED = auto()  # 007
    SIGNED = auto()  # (5), 5-
    LOOKALIKE = auto()  # $5, 5 kg, Jan-26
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
_VALUES: Final = _NUMBERS | _DATES | Kind.TIME
_LOOKALIKES: Final = Kind.PADDED | Kind.SIGNED | Kind.LOOKALIKE
KEEPS_CELLS: Final = Use.TEXT | Use.SHOWN | Use.MATCHED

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


class Doubt(Exception):
    """The reason why a column has no type, and what decides it.

    The `harmless` uses of the column as text have the same result however that is decided. If the column `has_misfits`, it would
    have a type without a few of its cells.
    """

    def __init__(self, message: str, harmless: Use = Use.TEXT, *, has_misfits: bool = False) -> None:
        super().__init__(message)
        self.harmless = harmless
        self.has_misfits = has_misfits


class _Cells(NamedTuple):
    """The cells of one kind in one column of one file."""

    path: str
    kind: Kind
    example: str
    rows: int
    distinct: int  # an estimate
    lengths: tuple[int, int]  # the least and the greatest


def _may_be_serial_dates(numbers: _Cells) -> bool:
    """Return whether these may be a spreadsheet's days since 1900, which have five digits, and a fraction for the time."""
    shortest, longest = numbers.lengths
    if numbers.kind in _WHOLE:
        return shortest <= 5 <= longest
    return re.fullmatch(r"\d{5}[.,]\d+", numbers.example) is not None


def _union(kinds: Iterable[Kind]) -> Kind:
    return reduce(or_, kinds, Kind(0))


def _cell(name: str) -> str:
    text = quote_name(name)
    is_trimmed = f"{text} BETWEEN '!' AND '~' AND {text} NOT LIKE '% ' AND {text} NOT LIKE '%\N{NO-BREAK SPACE}'"
    return f"(CASE WHEN {is_trimmed} THEN {text} ELSE nullif(trim({text}), '') END)"  # trim is slow


def _matches(cell: str, pattern: str) -> str:
    return f"regexp_full_match({cell}, {quote_text(pattern)})"


def _case(*branches: tuple[str, Kind | str], otherwise: Kind | str = Kind.TEXT) -> str:
    whens = " ".join(f"WHEN {test} THEN {then.value if isinstance(then, Kind) else then}" for test, then in branches)
    return f"(CASE {whens} ELSE {otherwise.value if isinstance(otherwise, Kind) else otherwise} END)"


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
    text = _case(
        (f"NOT {_matches(cell, f'{NO_VALUE}|{LOOKALIKE}')}", Kind.TEXT),  # This saves most cells the other tests.
        (_matches(cell, NO_VALUE), Kind.NO_VALUE),
        (_matches(cell, PADDED), Kind.PADDED),
        (_matches(cell, SIGNED), Kind.SIGNED),
        otherwise=Kind.LOOKALIKE,
    )
    named_kind = _case((f"year({_parsed(cell, _NAMED)}) >= 1000", f"{Kind.DATE.value} | {clock}"), otherwise=Kind.LOOKALIKE)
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
        ("NOT " + _matches(cell, r"([-+]|[A-Za-z]{3,9} )?\d.*"), text),
        (_matches(cell, r"-?[1-9]\d{15,37}"), wide),
        (_matches(cell, rf"{_LEAD},\d{{3}}"), Kind.COMMA_OR_GROUP),
        (_matches(cell, _fraction(",", ".")), f"{Kind.COMMA.value} | {long}"),
        (_matches(cell, rf"{_LEAD}(\.\d{{3}}){{2,4}}"), Kind.POINT_GROUPS),
        (f"{_matches(cell, _CLOCK)} AND TRY_CAST({cell} AS TIME) IS NOT NULL", Kind.TIME),
        (_matches(cell, r"((\d\d?[-./ ]){2}\d{4}|(\d\d?/){2}\d\d|(\d\d[-.]){2}\d\d)(,? .*)?"), f"{order} | {clock} | {short}"),
        (named, named_kind),  # A failed parse is slow.
        otherwise=text,
    )


def _format_kind(text: str) -> Kind:
    has_time = any(code in text for code in ("%H", "%I", "%-H", "%-I"))
    return Kind.DATE | (Kind.WITH_TIME if has_time else Kind(0)) | (Kind.WITH_ZONE if "%z" in text.lower() else Kind(0))


class CellTypes:
    """The types of the text columns `names` of the table expression `rows`, which is scanned here.

    `delimiters` has the CSV delimiter by path, or "" for a single column.
    """

    def __init__(self, database: Any, rows: str, names: Sequence[str], spelling: Spelling, delimiters: Mapping[str, str]) -> None:
        self._database = database
        self._rows = rows
        self._spelling = spelling
        self._delimiters = delimiters
        self._cells: dict[str, list[_Cells]] = {name: [] for name in names}  # without the empty ones
        self._misfits: dict[str, Kind] = {}  # the kinds that are read as NULL
        self._marks: dict[str, Kind] = defaultdict(lambda: Kind(0))  # the decimal marks that each file's numbers prove
        if names:
            self._scan(names)

    def _scan(self, names: Sequence[str]) -> None:
        # All cells pass through one expression, because planning one for each column of a wide file takes longer than the scan.
        cells = f"SELECT {FILE}, unnest(range({len(names)})) AS place, unnest([{', '.join(map(_cell, names))}]) AS cell"
        kind = _kind_sql("cell", self._spelling)
        summary = "left(first(cell), 40), count(*), approx_count_distinct(cell), min(strlen(cell)), max(strlen(cell))"
        query = f"SELECT {FILE}, place, {kind}, {summary} FROM ({cells} FROM {self._rows}) GROUP BY ALL ORDER BY ALL"
        for path, place, value, example, rows, distinct, shortest, longest in self._database.execute(query).fetchall():
            if value:
                self._cells[names[place]].append(_Cells(path, Kind(value), example, rows, distinct, (shortest, longest)))
        for name in names:
            for path, kinds in self._kinds(name).items():
                if kinds in _NUMBERS:
                    self._marks[path] |= kinds & (Kind.POINT | Kind.COMMA)

    def _kinds(self, name: str) -> dict[str, Kind]:
        """Return the kinds of a column's cells, by path."""
        kinds: dict[str, Kind] = defaultdict(lambda: Kind(0))
        for cells in self._cells[name]:
            kinds[cells.path] |= cells.kind
        return kinds

    def _text(self, name: str) -> str:
        if name not in self._misfits:
            return _cell(name)
        return f"if({_kind_sql(_cell(name), self._spelling)} & {self._misfits[name].value} = 0, {_cell(name)}, NULL)"

    def note_decimal_point(self, path: str) -> None:
        """Record that a column which was not scanned proves a file's decimal mark."""
        self._marks[path] |= Kind.POINT

    def expression(self, name: str, declared: str = "") -> str:
        """Return SQL for a column's values. Raises Doubt."""
        kinds = _union(self._kinds(name).values())
        converted = quote_name(name)
        if kinds and kinds in _NUMBERS:
            converted = self._numbers(name, declared)
        elif kinds and kinds in _DATES:
            converted = self._dates(name, kinds)
        elif kinds is Kind.TIME:
            converted = f"{self._text(name)}::TIME"
        elif kinds in Kind.BOOLEAN | Kind.YES | Kind.NO and kinds not in (Kind(0), Kind.YES, Kind.NO):
            converted = f"{_cell(name)}::BOOLEAN"
        elif not declared:
            self._check_is_text(name, kinds)
        return f"CAST({converted} AS {declared})" if declared else converted

    def leave_out_misfits(self, name: str) -> str:
        """Make the cells that keep a column from having a type NULL, and return a warning about them."""
        self._misfits[name] = misfits = self._odd_kinds(name)
        count = sum(cells.rows for cells in self._cells[name] if cells.kind & misfits)
        warning = f"{self._example(name, misfits)}, and is NULL in {counted(count, 'row')} with such a misfit"
        self._cells[name] = [cells for cells in self._cells[name] if not cells.kind & misfits]
        return warning

    def _odd_kinds(self, name: str) -> Kind:
        """Return all kinds but the numbers, the dates or the times, whichever a column has most of."""
        cells = self._cells[name]
        return ~max((_NUMBERS, _DATES, Kind.TIME), key=lambda usual: sum(each.rows for each in cells if each.kind & usual))

    def _check_is_text(self, name: str, kinds: Kind) -> None:
        """Raise Doubt if at least half of a column's cells, or of its distinct cells, are or resemble values."""
        values = [cells for cells in self._cells[name] if cells.kind & (_VALUES | _LOOKALIKES)]
        words = [cells for cells in self._cells[name] if not cells.kind & (_VALUES | _LOOKALIKES | Kind.NO_VALUE)]
        has_more_words = sum(each.rows for each in words) > sum(each.rows for each in values)
        has_more_distinct_words = sum(each.distinct for each in words) > sum(each.distinct for each in values)
        if not values or (has_more_words and has_more_distinct_words):
            return
        if kinds in _WHOLE | Kind.PADDED and len({length for each in values for length in each.lengths}) == 1:
            return  # Codes of one length, such as postcodes, have the same order as text and as numbers.
        as_text = f"types={{{quote_text(name)}: 'VARCHAR'}}"
        serials = [cells for cells in values if cells.kind & _NUMBERS and _may_be_serial_dates(cells)]
        if serials and kinds & _DATES:  # Even as text, 46027 would not match the day that it stands for.
            date = next(cells.example for cells in values if cells.kind & _DATES)
            doubt = f"among dates such as {date!r}, and a spreadsheet may have written a date as that number"
            advice = f"format the column as dates and save it again, or pass {as_text} to read_csv if it is text"
            number = self._example(name, serials[0].kind, serials[0].path)
            raise Doubt(f"{number} {doubt}: {advice}", Use(0), has_misfits=not kinds & _LOOKALIKES)
        odd = self._odd_kinds(name)
        example = self._example(name, odd)
        harmless = KEEPS_CELLS
        if kinds in _NUMBERS | Kind.SIGNED and kinds & _NUMBERS:
            harmless = Use.TEXT
        elif not kinds & (Kind.COMMA | Kind.COMMA_OR_GROUP | Kind.POINT_GROUPS):
            harmless |= Use.CAST
        if kinds & odd in _LOOKALIKES:
            advice = f"convert it in the query with replace, strptime or a cast, or pass {as_text} to read_csv if it is text"
            raise Doubt(f"{example}, which is not a plain number or date: {advice}", harmless)
        odd = odd & ~_LOOKALIKES
        cell = next(cells.example for cells in self._cells[name] if cells.kind & odd)
        advice = f"pass nullstr={quote_text(cell)} to read_csv if that means no value, or {as_text} if the column is text"
        usual = next(cells.example for cells in values if not cells.kind & odd)
        message = f"{self._example(name, odd)} among values such as {usual!r}: correct it, {advice}"
        raise Doubt(message, harmless, has_misfits=bool(kinds & _VALUES) and not kinds & _LOOKALIKES)

    def _example(self, name: str, kinds: Kind, path: str = "") -> str:
        cells = next(each for each in self._cells[name] if each.kind & kinds and path in ("", each.path))
        return f"the column {name} of {cells.path} has {cells.example!r}"

    def _numbers(self, name: str, declared: str) -> str:
        texts = {}
        is_whole = True
        for path, kinds in self._kinds(name).items():
            mark = self._decimal_mark(name, path, kinds)
            is_whole &= kinds in _WHOLE | (Kind.COMMA_OR_GROUP if mark == "." else Kind.POINT_OR_GROUP | Kind.POINT_GROUPS)
            groups = quote_text(f"{_BLANK}|[ {',' if mark == '.' else '.'}]")
            texts[path] = f"replace(regexp_replace({self._text(name)}, {groups}, '', 'g'), ',', '.')"
        text = _by_file(texts)
        kinds = _union(self._kinds(name).values())
        if declared:
            return text
        if is_whole:
            return f"{text}::{'HUGEINT' if Kind.HUGE in kinds else 'BIGINT'}"
        return f"{text}::{self._exact_type(name, text) if Kind.LONG in kinds else 'DOUBLE'}"

    def _decimal_mark(self, name: str, path: str, kinds: Kind) -> str:
        """Return the decimal mark of a column in one file. Raises Doubt if that is unclear and matters."""
        stated = {".": Kind.POINT, ",": Kind.COMMA}.get(self._spelling.decimal)
        own = kinds & (Kind.POINT | Kind.COMMA)
        marks = own | stated if stated else own or self._marks[path]
        delimiter = self._delimiters.get(path, "")
        if kinds in _WHOLE | Kind.FLOAT or (marks is Kind.POINT and Kind.POINT_GROUPS not in kinds):
            return "."
        if marks is Kind.COMMA and (stated or delimiter not in ("", ",")):  # Between commas, "1,5" is as likely to be a list.
            return ","
        # Programs that write three decimals write them for whole numbers too, so "950" beside "1.234" suggests thousands.
        if kinds in Kind.POINT_OR_GROUP | Kind.FLOAT and delimiter == "," and not marks:
            return "."
        unclear = kinds & (Kind.COMMA | Kind.POINT_GROUPS) or kinds & (Kind.COMMA_OR_GROUP | Kind.POINT_OR_GROUP) or Kind.POINT
        example = self._example(name, Kind.POINT if stated is Kind.COMMA else unclear, path)
        harmless = KEEPS_CELLS if kinds is Kind.POINT_GROUPS else Use.TEXT
        as_text = f"types={{{quote_text(name)}: 'VARCHAR'}}"
        if stated or own == Kind.POINT | Kind.COMMA:
            conflict = "does not fit the given decimal mark" if stated else "has another decimal mark than other cells"
            raise Doubt(f"{example}, which {conflict}: correct it, or pass {as_text} to read_csv for text", harmless)
        advice = f"pass decimal_separator='.' or decimal_separator=',' to read_csv, or {as_text} for text"
        raise Doubt(f"{example}, whose value depends on the decimal mark: {advice}", harmless)

    def _exact_type(self, name: str, text: str) -> str:
        lengths = ", ".join(f"max(length(split_part(ltrim({text}, '+-'), '.', {part})))" for part in (1, 2))
        query = f"SELECT {lengths}, bool_or(regexp_matches({text}, '[A-Za-z]')) FROM {self._rows}"
        [(whole, scale, has_letters)] = self._database.execute(query).fetchall()
        if whole + scale <= _DECIMAL_DIGITS and not has_letters:
            return f"DECIMAL({_DECIMAL_DIGITS}, {scale})"
        advice = f"pass types={{{quote_text(name)}: 'DOUBLE'}} to read_csv to round it, or 'VARCHAR' for text"
        raise Doubt(f"{self._example(name, Kind.LONG)}, and no type holds all digits of that column: {advice}")

    def _dates(self, name: str, everywhere: Kind) -> str:
        year = "%y" if Kind.SHORT_YEAR in everywhere else "%Y"
        cell = self._text(name)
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
        for path, kinds in self._kinds(name).items():
            unclear = kinds & (_ORDERS | Kind.EITHER_FIRST | Kind.SHORT_YEAR)
            order = kinds & _ORDERS or (Kind(0) if Kind.EITHER_FIRST in kinds else Kind.DAY_FIRST)
            doubt = ""
            if stated and unclear:
                doubt = "which is not in the given format"
            elif len(order) != 1:
                doubt = "and the order of day and month is unclear"
            elif Kind.SHORT_YEAR in kinds:
                doubt = "and the place and the century of its year are unclear"
            if doubt:
                example = self._example(name, unclear & _ORDERS or unclear, path)
                mark = next((mark for mark in "/.-" if mark in example.rpartition(" has ")[2]), "/")
                advice = f"name the order, as in read_csv(…, dateformat='%d{mark}%m{mark}{year}') or '%m{mark}%d{mark}{year}'"
                raise Doubt(f"{example}, {doubt}: {advice}")
            readings = [*stated, iso, _ordered(cell, order), _parsed(cell, _NAMED), changed]
            values[path] = f"coalesce({', '.join(f'({each})::{result}' for each in readings)})"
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
