"""Reads a CSV file of measurements into time series.

The header row and the CSV dialect are detected unless `CsvFormat` specifies them, and each assumption is reported to the user.
Each numeric column yields one series per combination of label values. An unreadable cell is skipped and reported with its line;
if most cells are unreadable, InputError is raised. Rows are processed in batches, and each value takes 8 bytes of memory.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, TypeVar

import numpy as np
from numpy.typing import NDArray

from loggos.base.errors import InputError
from loggos.base.limits import OBSERVE_POINTS_MAX, OBSERVE_SERIES_MAX
from loggos.lib.tabular import number_formats
from loggos.lib.tabular.sheet import CsvHints, PlainRows, RowBlock, Sheet
from loggos.lib.tabular.text import TextLines
from loggos.planner.observe.column_detection import UNIT_LABEL, ColumnDetector, ColumnLayout, RequestedColumns, split_unit
from loggos.planner.observe.csv_fast_path import parse_plain_columns
from loggos.planner.observe.data_files import data_lines
from loggos.planner.observe.dates import DateOrder
from loggos.planner.observe.findings import FindingKind, FindingLog, Observation, Severity, series_label
from loggos.planner.observe.quantities import GENERIC_NAMES, Form, quantity_of
from loggos.planner.observe.sar_cloudwatch import cloudwatch_unit
from loggos.planner.observe.series_builder import VALUE_MAX, Duplicates, Labels, note_gaps, sort_and_deduplicate
from loggos.planner.observe.stated_units import with_units
from loggos.planner.observe.timecolumn import TimeColumnParser
from loggos.planner.observe.timestamps import UNIT_SECONDS
from loggos.planner.types import Floats, Series

_BAD_SHARE_MAX = 0.5
_DOTTED_DATE = re.compile(r"\s*\d\d?\.\d\d?\.\d\d")
_Number = TypeVar("_Number", bound=np.generic)


@dataclass(frozen=True, slots=True)
class CsvFormat:
    """The user's settings for reading a CSV file of measurements. Whatever is not set is detected.

    `units` maps column names to units, and "" to the unit of every load. `zone` applies to times without a zone. `time_unit` is
    the unit of numeric times, such as "ms". `decimal` is "," for numbers such as 1,5. `dates` is "day" or "month", whichever
    comes first in 03/04/2026. `duplicates` selects how several values at one time are merged. `encoding` is that of a
    file without a byte-order mark, and is never detected.
    """

    delimiter: str | None = None
    header: bool | None = None
    time_column: str | None = None
    value_columns: Sequence[str] | None = None
    label_columns: Sequence[str] = ()
    units: Mapping[str, str] = field(default_factory=dict)
    zone: str | None = None
    time_unit: str | None = None
    decimal: str | None = None
    duplicates: Duplicates = "last"
    dates: DateOrder | None = None
    encoding: str = ""

    def __post_init__(self) -> None:
        if self.delimiter is not None and len(self.delimiter) != 1:
            raise InputError(f"the delimiter is one character, not {self.delimiter!r}")
        if self.time_unit is not None and self.time_unit not in UNIT_SECONDS:
            raise InputError(f"the unit of epoch times is one of {', '.join(UNIT_SECONDS)}, not {self.time_unit!r}")
        if self.decimal not in (None, ".", ",") or (self.decimal is not None and self.decimal == self.delimiter):
            raise InputError(f'the decimal mark is "." or ",", and not the delimiter: {self.decimal!r}')
        if self.dates not in (None, "day", "month"):
            raise InputError(f'dates begin with the "day" or the "month", not {self.dates!r}')


def read_csv(path: Path | str, wanted: CsvFormat | None = None) -> Observation:
    """Read a CSV file of measurements, which may be gzipped, into time series. `wanted` overrides the detected format.

    Raises InputError if the file is missing or binary, or has no readable times or values.
    """
    return parse_csv(data_lines(Path(path), wanted.encoding if wanted else ""), str(path), wanted)


def parse_csv(
    lines: Iterable[str], source: str = "input", wanted: CsvFormat | None = None, finding_log: FindingLog | None = None
) -> Observation:
    """Parse lines of CSV into time series. `source` names the input in messages, and `wanted` overrides the detected format."""
    return _CsvReader(source, wanted or CsvFormat(), FindingLog() if finding_log is None else finding_log).read(lines)


class ParsedRows(NamedTuple):
    """A batch of parsed CSV rows, by column index: the time and label columns in `texts`, and the values in `numbers`."""

    lines: Sequence[int]
    texts: dict[int, list[str]]
    numbers: dict[int, Floats]


class _CsvReader:
    """Reads one CSV file of measurements into time series, collecting each row's time, labels and values in arrays."""

    def __init__(self, source: str, wanted: CsvFormat, finding_log: FindingLog) -> None:
        self.source = source
        self.wanted = wanted
        self.finding_log = finding_log
        self.times: list[Floats] = []
        self.line_numbers: list[NDArray[np.int64]] = []
        self.groups: list[NDArray[np.int32]] = []  # each row's label combination, as an index
        self.values: list[list[Floats]] = []  # by column
        self.group_by_labels: dict[Labels, int] = {}
        self.group_by_cells: dict[tuple[str, ...], int] = {}  # like `group_by_labels`, but keyed by the raw cells
        self.points = 0
        self.rows = self.bad_rows = self.cells = self.bad_cells = 0

    def read(self, lines: Iterable[str]) -> Observation:
        """Parse all lines of the CSV file, and return its time series with the data quality messages about them."""
        wanted = self.wanted
        sheet = Sheet(iter(lines), self.source, CsvHints(wanted.delimiter, wanted.header, wanted.decimal))
        if not sheet.first.rows:
            raise InputError(f"{self.source}:{sheet.line}: a header and no rows")
        layout = ColumnDetector(sheet).layout(RequestedColumns(wanted.time_column, wanted.value_columns, wanted.label_columns))
        if isinstance(lines, TextLines):
            self._check_estimated_size(lines.size_bytes, sheet, layout)
        self._note_detected_format(sheet, layout)
        unit = split_unit(sheet.names[layout.time])[1]
        width = max(layout.time, layout.clock or 0)
        cells = [_time_cell(row, layout) for row in sheet.first.rows if width < len(row)]
        times = TimeColumnParser(
            cells, sheet.marks, self.source, self.finding_log,
            unit=wanted.time_unit or unit, is_unit_explicit=wanted.time_unit is not None, zone=wanted.zone, order=wanted.dates,
        )  # fmt: skip
        self.values = [[] for _ in layout.values]
        for block in sheet.parts():
            self._add_rows(block, sheet, layout, times)
        self._check_error_rate()
        series = self._build_all_series(sheet, layout)
        if not series:
            raise InputError(f"{self.source} holds no value that can be read; name the columns that do: --csv values=NAME")
        if times.naive:
            self._note_naive_times(series, times.naive)
        found = Observation(series, self.finding_log.findings(), is_time_unit_assumed=times.is_unit_assumed)
        found = self._with_stated_units(found, sheet)
        return replace(found, unclear_numbers=_unclear_numbers(found, sheet, layout))

    def _with_stated_units(self, found: Observation, sheet: Sheet) -> Observation:
        names = {column: _name_and_unit(sheet, index)[0] for index, column in enumerate(sheet.names)}
        units = {names.get(column, column): unit for column, unit in self.wanted.units.items()}
        return with_units(found, units, unread=names.values())

    def _check_estimated_size(self, size_bytes: int, sheet: Sheet, layout: ColumnLayout) -> None:
        """Raise InputError if the CSV file would far exceed the limit on the number of values, judged by its size and first rows.

        This saves reading the whole file only to reject it.
        """
        points = len(sheet.first.rows) * size_bytes / max(sheet.sampled_bytes, 1) * len(layout.values)
        if points > 1.5 * OBSERVE_POINTS_MAX:
            raise self._too_large_error(f"about {points:,.0f}")

    def _too_large_error(self, count: str) -> InputError:
        most = f"{OBSERVE_POINTS_MAX:,} is the limit"
        return InputError(f"{self.source} holds {count} values, and {most}; use a coarser step, less time, or fewer columns")

    def _note_detected_format(self, sheet: Sheet, layout: ColumnLayout) -> None:
        """Log a note for the user about each guess on the file's format, such as its decimal mark or its label columns."""
        where = f"{self.source}:{sheet.line}"
        add = self.finding_log.add
        for what in sheet.assumptions:
            add(FindingKind.FORMAT, Severity.NOTE, what, self.source)
        if sheet.marks.ambiguity:
            other = "," if sheet.marks.decimal == "." else "."
            add(
                FindingKind.FORMAT,
                Severity.WARNING,
                sheet.marks.ambiguity,
                self.source,
                f"if that is wrong: --csv decimal={other}",
            )
        if layout.are_labels_detected:
            names = ", ".join(sheet.names[column_index] for column_index in layout.labels)
            add(FindingKind.FORMAT, Severity.NOTE, f"several rows have the same time: the series are labelled by {names}", where)
        if layout.ignored:
            some = f"{', '.join(layout.ignored[:8])}{' …' if len(layout.ignored) > 8 else ''}"
            advice = "make them labels if they identify series: --csv labels=NAME"
            add(FindingKind.UNSUPPORTED, Severity.NOTE, f"columns without numbers are not read: {some}", where, advice)

    # --- rows ----------------------------------------------------------------------------------------------------------------

    def _add_rows(self, block: RowBlock | PlainRows, sheet: Sheet, layout: ColumnLayout, times: TimeColumnParser) -> None:
        lines, texts, numbers = self._parse_rows(block, sheet, layout)
        self.rows += len(lines)
        if not lines:
            return
        label_cells = list(zip(*(texts[column_index] for column_index in layout.labels), strict=True)) or [()] * len(lines)
        groups = self._label_groups(label_cells, [sheet.names[column_index] for column_index in layout.labels])
        keys = None  # each row's labels, needed only to resolve ambiguous local times per series
        if layout.labels and self.wanted.zone is not None:
            combinations = list(self.group_by_labels)
            keys = [combinations[group] for group in groups.tolist()]
        cells = texts[layout.time]
        if layout.clock is not None:
            cells = [f"{date} {clock}" for date, clock in zip(cells, texts[layout.clock], strict=True)]
        times_s = times.read(cells, lines, keys)
        has_time = np.isfinite(times_s)
        self.bad_rows += int((~has_time).sum())
        self.times.append(times_s[has_time])
        self.line_numbers.append(np.asarray(lines, dtype=np.int64)[has_time])
        if len(self.group_by_labels) * len(layout.values) > OBSERVE_SERIES_MAX:
            raise InputError(
                f"{self.source} holds more than {OBSERVE_SERIES_MAX:,} series; select fewer by name or label, or sum them first"
            )
        self.groups.append(groups[has_time])
        for kept, column_index in zip(self.values, layout.values, strict=True):
            kept.append(numbers[column_index][has_time])
        self.points += int(has_time.sum()) * len(layout.values)
        if self.points > OBSERVE_POINTS_MAX:
            raise self._too_large_error("more")

    def _label_groups(self, label_cells: Sequence[tuple[str, ...]], names: Sequence[str]) -> NDArray[np.int32]:
        """Return, for each row, a number that identifies its combination of label values, and so its time series."""
        for cells in dict.fromkeys(label_cells):
            if cells not in self.group_by_cells:
                labels = tuple((name, number_formats.normalize(cell).strip()) for name, cell in zip(names, cells, strict=True))
                self.group_by_cells[cells] = self.group_by_labels.setdefault(labels, len(self.group_by_labels))
        return np.fromiter(map(self.group_by_cells.__getitem__, label_cells), dtype=np.int32, count=len(label_cells))

    def _parse_rows(self, block: RowBlock | PlainRows, sheet: Sheet, layout: ColumnLayout) -> ParsedRows:
        texts = [layout.time, *layout.labels]
        if layout.clock is not None:
            texts.append(layout.clock)
        numbers = layout.values
        if isinstance(block, PlainRows):
            found = parse_plain_columns(block.text, sheet.delimiter, texts, numbers) if sheet.is_plain else None
            if found is not None:
                self.cells += len(block.lines) * len(numbers)
                return ParsedRows(block.lines, *found)
            lines = block.lines
            cells = block.columns(sheet.delimiter)
        else:
            lines, rows = self._pad_rows(block, len(sheet.names), layout.time)
            cells = [list(column) for column in zip(*rows, strict=True)] if rows else [[] for _ in sheet.names]
        return ParsedRows(
            lines,
            {column_index: cells[column_index] for column_index in texts},
            {column_index: self._parse_numbers(cells[column_index], lines, sheet, column_index) for column_index in numbers},
        )

    def _pad_rows(self, block: RowBlock, width: int, time: int) -> RowBlock:
        """Return a batch of CSV rows padded or truncated to `width` cells, and log a warning for each row that needed it.

        A row that ends before the timestamp column (index `time`) is dropped.
        """
        if all(len(row) == width for row in block.rows):
            return block
        lines = []
        rows = []
        for line, row in zip(*block, strict=True):
            if len(row) != width:
                what = f"{len(row)} cells where the header or the first rows have {width}"
                advice = "the last line may be truncated, or a cell may contain the delimiter"
                self.finding_log.add(FindingKind.BAD_LINE, Severity.WARNING, what, f"{self.source}:{line}", advice)
                if len(row) <= time:
                    self.rows += 1
                    self.bad_rows += 1
                    continue
                row = [*row[:width], *[""] * (width - len(row))]
            lines.append(line)
            rows.append(row)
        return RowBlock(lines, rows)

    def _parse_numbers(self, cells: Sequence[str], lines: Sequence[int], sheet: Sheet, column_index: int) -> Floats:
        values, bad = sheet.numbers(column_index, cells)
        self.cells += len(cells)
        self.bad_cells += len(bad)
        for at in bad:
            name = split_unit(sheet.names[column_index])[0]
            where = f"{self.source}:{lines[at]}"
            advice = "use one unit in a column; for a decimal comma, use --csv decimal=,"
            self.finding_log.add(
                FindingKind.BAD_VALUE, Severity.SERIOUS, f"{name}: {cells[at][:40]!r} is not a number: skipped", where, advice
            )
        return np.frombuffer(values)

    # --- the complete table -----------------------------------------------------------------------------------------------------

    def _check_error_rate(self) -> None:
        if self.bad_rows > _BAD_SHARE_MAX * self.rows:
            first = next((f for f in self.finding_log.findings() if f.kind in (FindingKind.BAD_TIME, FindingKind.BAD_LINE)), None)
            raise InputError(
                f"{self.source}: {self.bad_rows:,} of {self.rows:,} rows have no readable time ({first}); "
                "name the time column (--csv time=NAME) or its unit (--csv time_unit=s)"
            )
        if self.bad_cells > _BAD_SHARE_MAX * self.cells:
            first = next((f for f in self.finding_log.findings() if f.kind is FindingKind.BAD_VALUE), None)
            raise InputError(f"{self.source}: {self.bad_cells:,} of {self.cells:,} values are not numbers ({first})")

    def _build_all_series(self, sheet: Sheet, layout: ColumnLayout) -> tuple[Series, ...]:
        """Build a series for each value column and label combination, in order of first appearance."""
        times = _concatenate(self.times)
        line_numbers = _concatenate(self.line_numbers)
        groups = _concatenate(self.groups)
        columns = [_concatenate(self.values.pop(0)) for _ in layout.values]
        order = np.argsort(groups, kind="stable") if len(self.group_by_labels) > 1 else np.arange(len(groups))
        ends = np.searchsorted(groups[order], np.arange(len(self.group_by_labels)), side="right").tolist()
        done = []
        for labels, begin, end in zip(self.group_by_labels, [0, *ends], ends, strict=False):
            rows = slice(begin, end) if len(self.group_by_labels) == 1 else order[begin:end]
            for column_index, values in zip(layout.values, columns, strict=True):
                one = self._build_series(sheet, column_index, labels, times[rows], values[rows], line_numbers[rows])
                if one is not None:
                    done.append(one)
        for series in done:
            note_gaps(series, self.finding_log)
        self._note_case_variants()
        return tuple(done)

    def _note_case_variants(self) -> None:
        """Log a warning about label values that differ only in case, such as "Web" and "web", which become separate series."""
        folded: dict[str, str] = {}
        for value in {value: None for labels in self.group_by_labels for _, value in labels}:
            other = folded.setdefault(value.casefold(), value)
            if other != value:
                what = f"{other!r} and {value!r} are treated as two series, but differ only in case"
                self.finding_log.add(
                    FindingKind.FORMAT, Severity.WARNING, what, self.source, "spell them the same if they are one series"
                )

    def _build_series(
        self, sheet: Sheet, column_index: int, labels: Labels, times: Floats, values: Floats, line_numbers: NDArray[np.int64]
    ) -> Series | None:
        name, unit = _name_and_unit(sheet, column_index)
        if not unit and name.lower() in GENERIC_NAMES:
            unit = next((cloudwatch_unit(value) for label, value in labels if label.lower() == UNIT_LABEL), "")
        shown = series_label(name, dict(labels))
        kept = np.abs(values) <= VALUE_MAX  # also false for NaN
        for at in np.flatnonzero(~kept).tolist():
            if math.isnan(values[at]):
                self.finding_log.add(FindingKind.MISSING, Severity.NOTE, f"{shown} has no value", self._where(line_numbers[at]))
            else:
                self.finding_log.add(
                    FindingKind.NOT_FINITE, Severity.WARNING, f"{shown} is {values[at]}: skipped", self._where(line_numbers[at])
                )
        if not kept.any():
            self.finding_log.add(
                FindingKind.TOO_FEW, Severity.SERIOUS, f"{shown} has no value at all", self.source, "the series is skipped"
            )
            return None
        if not kept.all():
            times = times[kept]
            values = values[kept]
            line_numbers = line_numbers[kept]
        times, values = sort_and_deduplicate(
            shown,
            times,
            values,
            self.finding_log,
            line_numbers=line_numbers,
            where=self._where,
            duplicates=self.wanted.duplicates,
        )
        return Series(name, unit, times, values, dict(labels), self.source)

    def _where(self, line: int) -> str:
        return f"{self.source}:{line}"

    def _note_naive_times(self, series: tuple[Series, ...], count: int) -> None:
        what = f"{count:,} times have no zone: assuming UTC"
        self.finding_log.add(FindingKind.TIME_ZONE, Severity.NOTE, what, self.source, "local time? --csv zone=Europe/Berlin")
        if any(_has_daylight_saving_gap(one) for one in series):
            what = "one hour is missing on a Sunday night: this looks like local time across a change to daylight saving"
            advice = "name the zone (--csv zone=Europe/Berlin), or export times in UTC"
            self.finding_log.add(FindingKind.DAYLIGHT_SAVING, Severity.WARNING, what, self.source, advice)


def _name_and_unit(sheet: Sheet, column_index: int) -> tuple[str, str]:
    """Return a column's name and unit. The unit in its cells counts, and a different one in its header stays in the name."""
    column = sheet.names[column_index]
    name, unit = split_unit(column)
    in_cells = "%" if column_index in sheet.percentages else sheet.units.get(column_index)
    if in_cells and in_cells != unit:
        return column, in_cells
    return name, unit


def _unclear_numbers(found: Observation, sheet: Sheet, layout: ColumnLayout) -> dict[str, str]:
    """Return a cell such as 36.000 for each series that would be 1,000 times off if the guess of a decimal point were wrong.

    The guess holds for 36,000, and for a rate per second with three decimals, unless the file is laid out as in countries with a
    decimal comma.
    """
    if not sheet.marks.ambiguity or sheet.marks.decimal != ".":
        return {}
    rows = [row for row in sheet.first.rows if len(row) == len(sheet.names)]
    suggests_comma = sheet.delimiter == ";" or any(_DOTTED_DATE.match(row[layout.time]) for row in rows[:1])
    quantities = {series.name: quantity_of(series, found) for series in found.series}
    per_second = {name for name, quantity in quantities.items() if (quantity.form, quantity.period_s) == (Form.RATE, 1)}
    unclear = {}
    for index in layout.values:
        name = _name_and_unit(sheet, index)[0]
        example = next((row[index].strip() for row in rows if number_formats.is_ambiguous(row[index])), "")
        if example and (suggests_comma or ("." in example and name not in per_second)):
            unclear[name] = example
    return unclear


def _concatenate(parts: list[NDArray[_Number]]) -> NDArray[_Number]:
    """Concatenate the arrays and clear the list, so that the data is not kept in memory twice."""
    whole = np.concatenate(parts)
    parts.clear()
    return whole


def _time_cell(row: Sequence[str], layout: ColumnLayout) -> str:
    return row[layout.time] if layout.clock is None else f"{row[layout.time]} {row[layout.clock]}"


def _has_daylight_saving_gap(series: Series) -> bool:
    """Return whether exactly one hour is missing early on one or two Sundays, as when local clocks go forward."""
    steps = np.diff(series.times_s)
    usual = float(np.median(steps)) if len(steps) else math.inf
    if usual > 3_600.0:
        return False
    holes = series.times_s[:-1][np.abs(steps - usual - 3_600.0) < 1.0]
    sundays = (holes // 86_400.0 + 4) % 7 == 0  # 1 January 1970 was a Thursday
    is_early = holes % 86_400.0 <= 4 * 3_600.0
    return 1 <= len(holes) <= 2 and bool(np.all(sundays & is_early))
