"""Applies the units that the user gives with the option `unit` of `--csv` to the series of any source."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from typing import Final

from loggos.base.errors import InputError
from loggos.lib.tabular.cell_units import is_unit
from loggos.planner.observe.findings import Finding, FindingKind, Observation, Severity
from loggos.planner.observe.quantities import Form, Quantity, quantity_of, title_of
from loggos.planner.observe.series_selection import is_called, listed
from loggos.planner.observe.units import SHARE_UNITS
from loggos.planner.types import Series

EVERY_LOAD: Final = ""  # in the place of a name: every series that may measure what the unit does


def with_units(observation: Observation, units: Mapping[str, str], unread: Collection[str] = ()) -> Observation:
    """Return the observation with these units, which are given by the names of its series, and a warning for each conflict.

    Raises InputError for a name that is neither that of a series nor among the `unread` columns.
    """
    for name, unit in units.items():
        if name != EVERY_LOAD and name not in unread and not any(is_called(series, name) for series in observation.series):
            names = listed(map(title_of, observation.series))
            raise InputError(f"--csv unit={name}:{unit}: there is no series {name}: use one of {names}")
    if not units:
        return observation
    if units.get(EVERY_LOAD, "").lower() in SHARE_UNITS:
        observation = replace(observation, series=tuple(with_remarks_in_names(observation.series)))
    chosen = [_stated_unit(series, observation, units) for series in observation.series]
    pairs = list(zip(observation.series, chosen, strict=True))
    result = replace(
        observation,
        series=tuple(series if unit is None else replace(series, unit=unit) for series, unit in pairs),
        stated=frozenset((series.name, title_of(series)) for series, unit in pairs if unit is not None),
    )
    return replace(result, findings=(*result.findings, *_conflicts(observation, result)))


def _conflicts(as_read: Observation, as_stated: Observation) -> list[Finding]:
    """Return a warning for each series whose data state one rate, and for which the user has stated another unit."""
    conflicts: dict[Finding, None] = {}  # without repetitions
    for before, after in zip(as_read.series, as_stated.series, strict=True):
        if _is_overridden(quantity_of(before, as_read), quantity_of(after, as_stated)):
            what = f"{title_of(before)} is read in {after.unit} as --csv says, although the data state another unit"
            conflicts[Finding(FindingKind.FORMAT, Severity.WARNING, what, before.source)] = None
    return list(conflicts)


def with_remarks_in_names(all_series: Iterable[Series]) -> list[Series]:
    """Return the series with what their headers have in brackets as part of their names, unless that is a unit.

    CloudWatch writes "i-0a1b2c3d (web)" for a machine, and Azure "Percentage CPU (Avg)".
    """
    result = []
    for series in all_series:
        is_remark = series.unit.lower() not in ("", "1", *SHARE_UNITS) and not is_unit(series.unit)
        result.append(replace(series, name=f"{series.name} ({series.unit})", unit="") if is_remark else series)
    return result


def _stated_unit(series: Series, observation: Observation, units: Mapping[str, str]) -> str | None:
    """Return the unit that the user has given for a series, or None.

    A unit without a name applies only where it can fit: a share to series without another unit, and any other unit to series that
    may count requests.
    """
    for name, unit in units.items():
        if name != EVERY_LOAD and is_called(series, name):
            return unit
    common = units.get(EVERY_LOAD)
    if common is not None and common.lower() in SHARE_UNITS:
        return common if series.unit.lower() in ("", "1", *SHARE_UNITS) else None
    return None if quantity_of(series, observation).other else common


def _is_overridden(before: Quantity, after: Quantity) -> bool:
    return before.form is Form.RATE and (after.form, after.period_s) != (Form.RATE, before.period_s)
