"""Tables of records: what the state of a machine is made of, so that its snapshot, its restore and its digest come with them.

    class Part(Record):
        node: int
        state: str = ""

    parts = Table(Part, lambda part: part.node)
    parts.put(Part(1, "live"))

Rules:
- A record never changes: another one takes its place. So to keep the state as it is now is to keep references to it.
- Rows lie in pages, in the order in which they came; one that is replaced keeps its place. That order is the same on every
  node, whatever was restored or walked over there, so a machine may go by it.
- Whoever changes a page that a walk has seen changes a copy of it (`walk`). A walk begins at once, however large the table is;
  there may be several, and one that is given up costs nothing.
- The index of all keys is one dict: that of a million rows takes about 30 ms when it grows.
- A field that holds its default is not stored, and not in the digest: a newer release may add one, and agrees with the older
  ones until it is used. An older release refuses a snapshot with a field that it does not know.

Must not know what the records mean.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import cache
from itertools import chain
from typing import Any, Final, Generic, TypeVar

import msgspec
from msgspec import inspect

from loggos.base.limits import TABLE_PAGE_ROWS


class Record(msgspec.Struct, frozen=True, gc=False, omit_defaults=True, forbid_unknown_fields=True):
    """One row. Its fields hold numbers, text, bytes, enumerations, other records and tuples of these; a default is 0, "", b"",
    (), None or False. `msgspec.structs.replace` makes a changed one."""


Key = TypeVar("Key")
Row = TypeVar("Row", bound=Record)
Group = TypeVar("Group")

_VALUES: Final = (inspect.IntType, inspect.BoolType, inspect.StrType, inspect.BytesType, inspect.NoneType, inspect.EnumType)


class _Page(Generic[Key, Row]):
    """`walks`: how many walks of the table had begun when `rows` was made; a later one has seen it, and it must not change."""

    __slots__ = ("rows", "walks")

    def __init__(self, rows: dict[Key, Row], walks: int) -> None:
        self.rows, self.walks = rows, walks


class SecondaryIndex(Generic[Group, Key]):
    """The keys of a table's rows by something that the rows say (Table.group)."""

    def __init__(self, by: Callable[[Any], Group]) -> None:
        self.by = by
        self._keys: dict[Group, dict[Key, None]] = {}

    def of(self, group: Group) -> list[Key]:
        """Sorted: so they come in the same order on every node."""
        return sorted(self._keys.get(group, ()))  # type: ignore[type-var]

    def count(self, group: Group) -> int:
        return len(self._keys.get(group, ()))

    def row_changed(self, key: Key, old: Record | None, new: Record | None) -> None:
        """The table has `new` in the place of `old`."""
        if old is not None and new is not None and self.by(old) == self.by(new):
            return
        if old is not None:
            group = self.by(old)
            keys = self._keys[group]
            del keys[key]
            if not keys:
                del self._keys[group]
        if new is not None:
            self._keys.setdefault(self.by(new), {})[key] = None

    def adopt(self, other: SecondaryIndex[Group, Key]) -> None:
        self._keys = other._keys


class Table(Generic[Key, Row]):
    """Records of one kind by key. `key`: what a row is found by, which no other row has; keys can be compared with each other."""

    def __init__(self, kind: type[Row], key: Callable[[Row], Key], page_rows: int = TABLE_PAGE_ROWS) -> None:
        check_immutable(kind)
        self.kind, self._key, self._page_rows = kind, key, page_rows
        self._page_of: dict[Key, _Page[Key, Row]] = {}
        self._pages: list[_Page[Key, Row]] = []
        self._walks = 0
        self._groups: list[SecondaryIndex[Any, Key]] = []
        self._change_sets: list[dict[Key, None]] = []

    # --- reading -------------------------------------------------------------------------------------------------------------

    def get(self, key: Key) -> Row | None:
        page = self._page_of.get(key)
        return None if page is None else page.rows[key]

    def __getitem__(self, key: Key) -> Row:
        return self._page_of[key].rows[key]

    def __contains__(self, key: Key) -> bool:
        return key in self._page_of

    def __len__(self) -> int:
        return len(self._page_of)

    def __iter__(self) -> Iterator[Row]:
        """The rows in the order in which they came. The table must not change meanwhile."""
        return chain.from_iterable([page.rows.values() for page in self._pages])

    def keys(self) -> Collection[Key]:
        """Of all rows, in no order to go by."""
        return self._page_of.keys()

    def walk(self) -> Iterator[Row]:
        """The same rows, as they are now, however the table changes while they are taken."""
        self._walks += 1
        return iter(self)

    def group(self, by: Callable[[Row], Group]) -> SecondaryIndex[Group, Key]:
        """Keep the keys of all rows by what `by` gives for them. Asked for when the table is made."""
        assert not self._page_of, "a table is grouped before it has rows"
        groups: SecondaryIndex[Group, Key] = SecondaryIndex(by)
        self._groups.append(groups)
        return groups

    def watch(self) -> dict[Key, None]:
        """What gathers the keys of all rows that are put or dropped from now on; whoever asked for it takes them out. What a
        restore replaced is not in it."""
        changed: dict[Key, None] = {}
        self._change_sets.append(changed)
        return changed

    # --- changing ------------------------------------------------------------------------------------------------------------

    def put(self, row: Row) -> None:
        """Add it, or put it in the place of the one with its key."""
        key = self._key(row)
        page = self._page_of.get(key)
        if page is None:
            page = self._page_of[key] = self._last_page()
        if page.walks != self._walks:
            self._copy(page)
        if self._groups:
            self._update_indexes(key, page.rows.get(key), row)
        page.rows[key] = row
        for changed in self._change_sets:
            changed[key] = None

    def drop(self, key: Key) -> Row:
        """Take the row away. KeyError: there is none."""
        page = self._page_of.pop(key)
        if page.walks != self._walks:
            self._copy(page)
        row = page.rows.pop(key)
        if len(page.rows) == self._page_rows // 4 or not page.rows:
            self._merge(self._pages.index(page))
        if self._groups:
            self._update_indexes(key, row, None)
        for changed in self._change_sets:
            changed[key] = None
        return row

    def _copy(self, page: _Page[Key, Row]) -> None:
        page.rows, page.walks = page.rows.copy(), self._walks

    def _last_page(self) -> _Page[Key, Row]:
        if not self._pages or len(self._pages[-1].rows) >= self._page_rows:
            self._pages.append(_Page({}, self._walks))
        return self._pages[-1]

    def _merge(self, number: int) -> None:
        """A page has few rows left: join it with its neighbours if they have few, so that pages do not outlive their rows."""
        if not self._pages[number].rows:
            del self._pages[number]
            return
        for first in (number, number - 1):
            if not 0 <= first < len(self._pages) - 1:
                continue
            page, after = self._pages[first : first + 2]
            if len(page.rows) + len(after.rows) <= self._page_rows // 2:
                page.rows, page.walks = {**page.rows, **after.rows}, self._walks
                self._page_of.update(dict.fromkeys(after.rows, page))
                del self._pages[first + 1]

    def _update_indexes(self, key: Key, old: Row | None, new: Row | None) -> None:
        for groups in self._groups:
            groups.row_changed(key, old, new)

    # --- restoring -----------------------------------------------------------------------------------------------------------

    def empty_copy(self) -> Table[Key, Row]:
        """An empty one of the same kind, with the same groups."""
        other = Table(self.kind, self._key, self._page_rows)
        for groups in self._groups:
            other.group(groups.by)
        return other

    def replace_contents(self, other: Table[Key, Row]) -> None:
        """Have the rows of `other`, which is given up. Groups and watches go on."""
        self._page_of, self._pages, self._walks = other._page_of, other._pages, other._walks
        for groups, others in zip(self._groups, other._groups, strict=True):
            groups.adopt(others)
        for changed in self._change_sets:
            changed.clear()


@cache  # a machine is made anew for each restore, and its tables with it
def check_immutable(kind: type[Record]) -> None:
    """TypeError: a field may hold what can be changed in place, or has a default that is not always the same object, so that it
    would be stored by one node and not by another."""
    seen: list[type] = []

    def check(what: inspect.Type, where: str) -> None:
        if isinstance(what, inspect.UnionType):
            for one in what.types:
                check(one, where)
        elif isinstance(what, inspect.TupleType):
            for one in what.item_types:
                check(one, where)
        elif isinstance(what, inspect.VarTupleType):
            check(what.item_type, where)
        elif isinstance(what, inspect.StructType) and issubclass(what.cls, Record):
            if what.cls not in seen:
                seen.append(what.cls)
                for field in what.fields:
                    check(field.type, f"{what.cls.__name__}.{field.name}")
                    _check_default(field, f"{what.cls.__name__}.{field.name}")
        elif not isinstance(what, _VALUES):
            raise TypeError(f"{where} may hold a {type(what).__name__}, which can change in place: use tuples and records")

    check(inspect.type_info(kind), kind.__name__)


def _check_default(field: inspect.Field, where: str) -> None:
    default = field.default
    if field.default_factory is not msgspec.NODEFAULT:
        raise TypeError(f"{where} makes its default anew each time: use (), or no default")
    if default is not msgspec.NODEFAULT and default not in (0, "", b"", (), None) and not hasattr(default, "_value_"):
        raise TypeError(f'{where} has the default {default!r}: use 0, "", b"", (), None, False or a member of an enumeration')
