"""Notices when a statement's result depends on a value that its column does not hold.

Beside each field, a scan has a column that describes the row's misfit. The view passes that to the SQL function MISFIT whenever
DuckDB evaluates the field in such a row. So if the function is never called, no misfit has affected the result.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.analytics.decoding.positions import Position
from loggos.base.plurals import counted
from loggos.client.errors import SqlError

if TYPE_CHECKING:
    from loggos.analytics.decoding.shapes import Shape

MISFIT: Final = "loggos_misfit"  # takes a `Misfit` as JSON and whether it is allowed, and returns true
COUNT_MAX: Final = 100_000  # in all. DuckDB may evaluate a field twice, so counting has to remember the positions.


class Misfit(msgspec.Struct, frozen=True, array_like=True):
    """A value that does not fit, or an unreadable record, which has no `path` and no `kind`."""

    table: str
    field: str
    position: Position
    reason: str
    remedy: str
    path: tuple[str, ...] = ()  # the name of the column, and then JSON keys
    kind: str = ""  # of the value, if the field could be read as that
    is_allowed: bool = False

    def error(self, shape: Shape | None = None) -> SqlError:
        """Return the error for a statement that this stops. The field's `shape` shows where it has each kind."""
        kinds = f"; it has {shape.describe()}" if shape and len(shape.kinds) > 1 else ""
        return SqlError(
            f"{self.field} in {self.table} {self.reason}, at {self.position}{kinds}: exclude such records with WHERE, "
            f"{self.remedy}, or allow misfits (--allow-misfits, allow_misfits=True) to get NULL there"
        )


class Misfits:
    """The misfits that one run of a statement meets. `stop` is the first that is not allowed."""

    def __init__(self) -> None:
        self.restart()

    def restart(self, *, is_trial: bool = False, stops: bool = True) -> None:
        """Forget all misfits. In a trial none raises an error, which would end the user's transaction."""
        self.stop: Misfit | None = None
        self.is_trial = is_trial
        self._stops = stops
        self._first: dict[tuple[str, str], Misfit] = {}  # by table and field
        self._positions: dict[tuple[str, str], set[Position]] = defaultdict(set)
        self._count = 0

    def meet(self, text: str, is_allowed: bool) -> bool:
        """Note a misfit, for any of DuckDB's threads."""
        misfit = msgspec.json.decode(text, type=Misfit)
        if self._stops and (not (is_allowed or misfit.is_allowed) or (self.is_trial and misfit.kind)):
            self.stop = self.stop or misfit
            if not self.is_trial:
                raise misfit.error()
        key = (misfit.table, misfit.field if misfit.path else "")
        first = self._first.setdefault(key, misfit)
        if (self._count < COUNT_MAX or first is misfit) and misfit.position not in self._positions[key]:
            self._positions[key].add(misfit.position)
            self._count += 1
        return True

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each field with allowed misfits, and one for the unreadable records of each table."""
        for (table, field), first in () if self.stop or self.is_trial else sorted(self._first.items()):
            count = len(self._positions[table, field])
            records = counted(count, "record")
            if self._count >= COUNT_MAX:
                records = f"at least {records}"
            yield f"{field or 'every field'} in {table} is NULL in {records}: it {first.reason}, at {first.position}"
