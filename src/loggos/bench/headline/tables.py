"""Builds the headline report from the saved rows: a summary with the losses first, and a table for each group."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Final

import msgspec

from loggos.base.errors import ConfigError
from loggos.bench.headline import results
from loggos.bench.headline.catalog import Row
from loggos.bench.headline.results import Comparison, Series
from loggos.bench.report import BenchReport, Table
from loggos.bench.rounds import spread

COLUMNS: Final = (
    "figure", "system", "median (range)", "ratio", "Loggos is", "server µs/op", "generator µs/op", "PSS MiB", "warm-up",
)  # fmt: skip
VERDICTS: Final = ("BEHIND", "level", "unclear", "ahead")
LEVEL: Final = 0.95  # a ratio between this and its inverse shows no difference
LEGEND: Final = (
    "a ratio above 1 favours Loggos, also for times; level is within 5 %, and unclear means that more than a fifth of the rounds "
    "contradict the medians; CPU time and PSS cover all nodes; CAP HIT marks a peer that still showed a trend after its warm-up"
)


def compare(ours: Sequence[float], theirs: Sequence[float], is_rate: bool) -> tuple[str, str]:
    """Return the ratio of the medians with the range of the rounds' ratios, and the verdict. A zero median has neither."""
    if not median(ours) or not median(theirs):
        return "", ""
    power = 1 if is_rate else -1
    ratio = (median(ours) / median(theirs)) ** power
    by_round = [(one / other) ** power for one, other in zip(ours, cycle(theirs)) if one and other]
    text = f"{ratio:.2f}× ({spread(by_round, '.2f')})"
    if LEVEL <= ratio <= 1 / LEVEL:
        return text, "level"
    if sum((each > 1) != (ratio > 1) for each in by_round) > len(by_round) / 5:
        return text, "unclear"
    return text, "ahead" if ratio > 1 else "BEHIND"


def saved_report(directory: Path, catalog: Sequence[Row], name: str | None = None) -> BenchReport:
    """Return the report of all saved rows. Raises ConfigError if there are none."""
    groups = {group: results.load(directory, group) for group in dict.fromkeys(row.group for row in catalog)}
    saved = [(row, comparison) for row in catalog for comparison in groups[row.group].get(row.key, [])]
    if not saved:
        raise ConfigError(f"{directory} holds no results: run without --saved, or choose another directory with --results")
    report = BenchReport(f"headline: {name or 'three nodes against peers and releases'}", _facts(saved))
    report.data["groups"] = msgspec.to_builtins(groups)
    tables: dict[str, Table] = {}
    for row, comparison in saved:
        tables.setdefault(row.group, Table(row.group.capitalize(), COLUMNS, [])).rows.extend(_lines(row, comparison))
        failed = [series for series in (comparison.ours, *comparison.others) if series.failure]
        report.problems += [f"{row.key}, {series.label}: {series.failure}" for series in failed]
    report.tables = [_summary([line for table in tables.values() for line in table.rows]), *tables.values()]
    missing: dict[str, list[str]] = {}
    for row in catalog:
        labels = {series.label for each in groups[row.group].get(row.key, []) for series in (each.ours, *each.others)}
        for contender in row.contenders if labels else row.contenders[:1]:
            if contender.label not in labels:
                missing.setdefault(contender.label, []).append(row.key)
    report.notes = [f"not measured for {label}: {', '.join(keys)}" for label, keys in missing.items()]
    return report


def _facts(saved: Sequence[tuple[Row, Comparison]]) -> dict[str, str]:
    """Merge the facts of the runs. Rows are named where their commit or their rounds differ from those of most rows."""
    facts = {}
    for name in saved[0][1].facts:
        keys: dict[str, list[str]] = {}
        for row, comparison in saved:
            keys.setdefault(comparison.facts[name], []).append(row.key)
        usual, *others = sorted(keys, key=lambda value: -len(keys[value]))
        if name in ("commit", "rounds"):
            others = [f"{value} for {', '.join(keys[value])}" for value in others]
        facts[name] = " / ".join([usual, *others])
    versions = dict.fromkeys(series.version for _, each in saved for series in (each.ours, *each.others) if series.version)
    return {**facts, "systems": "; ".join(versions), "legend": LEGEND}


def _form(value: float) -> str:
    if value >= 100:
        return ",.0f"
    return ".1f" if value >= 10 else ".2f"


def _median(values: Sequence[float | None]) -> str:
    known = [value for value in values if value is not None]
    return format(median(known), _form(median(known))) if known else ""


def _values(series: Series, figure: int) -> list[float]:
    return [samples[figure].value for samples in series.rounds]


def _lines(row: Row, comparison: Comparison) -> Iterator[tuple[str, ...]]:
    ours = comparison.ours
    for number, figure in enumerate(row.figures):
        for series in (ours, *comparison.others):
            title = figure if series is ours else ""
            if series.failure:
                yield title, series.label, "NOT MEASURED", *[""] * (len(COLUMNS) - 3)
                continue
            values = _values(series, number)
            is_comparable = series is not ours and not ours.failure
            yield (
                title,
                series.label,
                f"{_median(values)} ({spread(values, _form(median(values))) if len(values) > 1 else 'one round'})",
                *(compare(_values(ours, number), values, figure.endswith("/s")) if is_comparable else ("", "")),
                _median([samples[number].cpu_us for samples in series.rounds]),
                _median([samples[number].generator_cpu_us for samples in series.rounds]),
                f"{series.pss_bytes / 2**20:,.0f}" if series.pss_bytes and not number else "",
                "" if number else series.warm_up,
            )


def _summary(lines: Sequence[tuple[str, ...]]) -> Table:
    found: dict[str, dict[str, list[str]]] = {}
    figure = ""
    for title, label, _, _, verdict, *_ in lines:
        figure = title or figure
        if verdict:
            found.setdefault(label, {each: [] for each in VERDICTS})[verdict].append(figure)
    rows = [(label, *(str(len(each)) for each in own.values()), "; ".join(own["BEHIND"])) for label, own in found.items()]
    return Table("Number of figures in which Loggos is", ("compared with", *VERDICTS, "behind in"), rows)
