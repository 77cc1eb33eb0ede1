"""The shuffle of keys and values: gathered in a dict, combined, spilled as runs in the order of keys, and merged a window at a
time.

A frame is a list of keys and a list of what belongs to each: its values, or one value where there is a combiner. Values keep the
order of split and record. When to spill depends on counts alone, so even sums of floats are the same on every engine.
"""

from __future__ import annotations

import datetime
import numbers
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from decimal import Decimal
from enum import Enum
from itertools import accumulate, chain, compress
from typing import Any, Final
from uuid import UUID
from zlib import crc32

from loggos.jobs import frames
from loggos.jobs.attempt import Attempt
from loggos.jobs.frames import Run
from loggos.jobs.limits import BLOCK_BYTES, FRAME_VALUES, HOT_KEYS, PAIR_BYTES
from loggos.jobs.records import JobError
from loggos.jobs.steps import tables

Combine = Callable[[list[Any]], Any]
Partition = Callable[[Any, int], int]
Columns = tuple[list[Any], list[Any]]
_SAMPLED: Final = 200
_FEW: Final = 4  # partitions, for each of which a pass in C is quicker than one pass of the interpreter


def stable(key: Any) -> bytes:
    """Equal for equal keys, in every process."""
    if isinstance(key, str):
        return key.encode(errors="surrogatepass")
    if isinstance(key, bytes):
        return key
    if isinstance(key, tuple):
        return b"\0".join(map(stable, key))
    if isinstance(key, numbers.Real | Decimal) and key == key:
        return b"%d" % hash(key)  # Python defines that of numbers
    if isinstance(key, datetime.datetime):
        return (key.astimezone(datetime.UTC) if key.tzinfo else key).isoformat().encode()
    if key is None or isinstance(key, datetime.date | UUID | Enum):
        return str(key).encode()
    raise JobError(f"{key!r:.80} cannot be a key: use text, bytes, numbers but NaN, dates, or tuples of these")


def pair(item: Any) -> Any:
    if not isinstance(item, tuple | list) or len(item) != 2:
        raise JobError(f"the mapper gave {item!r:.80}: yield key, value")
    return item


def _first_checked(given: Iterator[Iterable[Any]]) -> Iterable[Iterable[Any]]:
    """Unpacking refuses all else that is no pair, but would take a country's "de" for "d", "e"."""
    for items in map(iter, given):
        for first in items:
            return chain(([pair(first)], items), given)
    return ()


def _ordered(items: Iterable[Any], key: Callable[[Any], Any] | None = None) -> list[Any]:
    try:
        return sorted(items, key=key)
    except TypeError as error:
        raise JobError(f"keys cannot be put in order ({error}): give keys of one kind, and no None among others") from None


def _join(held: dict[Any, Any], keys: Collection[Any], values: Iterable[Any], combine: Combine | None) -> None:
    """Keys that differ from each other, in one pass: what this costs is a miss of the cache for each."""
    if not held:
        held.update(zip(keys, values, strict=True))
    elif combine is sum:
        get = held.get
        for key, value in zip(keys, values, strict=True):
            held[key] = get(key, 0) + value
    elif combine is None:
        for key, later in zip(keys, values, strict=True):
            if (own := held.setdefault(key, later)) is not later:
                own += later
    else:
        for key, value in zip(keys, values, strict=True):
            held[key] = combine([held[key], value]) if key in held else value


def _dealt(numbers: list[int], keys: list[Any], values: list[Any]) -> dict[int, Columns]:
    parts: dict[int, Columns] = {number: ([], []) for number in dict.fromkeys(numbers)}
    if len(parts) <= _FEW and all(type(number) is int and number in range(256) for number in parts):
        packed = bytes(numbers)
        masks = {number: packed.translate(bytes(number) + b"\1" + bytes(255 - number)) for number in parts}
        return {number: (list(compress(keys, mask)), list(compress(values, mask))) for number, mask in masks.items()}
    for number, key, value in zip(numbers, keys, values, strict=True):
        own, theirs = parts[number]
        own.append(key)
        theirs.append(value)
    return parts


def _in_order(held: dict[Any, Any], step: int) -> Iterator[Columns]:
    """Empties it."""
    keys, values = list(held), list(held.values())
    held.clear()
    order = _ordered(range(len(keys)), keys.__getitem__)
    for some in (order[at : at + step] for at in range(0, len(order), step)):
        yield list(map(keys.__getitem__, some)), list(map(values.__getitem__, some))


class Collector:
    """A mapper's side. In a large dict each key costs several misses of the processor's cache, and as many again to be sorted.
    So what is combined is put away as a run in memory while its dict is small, and a spill merges those; unless a third of
    one block's keys come again in the next, for then each would be sorted many times."""

    def __init__(self, attempt: Attempt, combine: Combine | None, partition: Partition | None) -> None:
        self._attempt, self._combine, self._partition = attempt, combine, partition
        self._held: dict[Any, Any] = {}
        self._sample: list[Any] = []  # of the keys of the last block
        self._runs: list[Run] = []
        self._tables: dict[object, list[Any]] = {}  # by their types
        self._bytes = 0  # beside the keys that are held

    def take(self, given: Iterable[Iterable[tuple[Any, Any]]]) -> None:
        """What each record of a block gave."""
        given = _first_checked(iter(given))
        if self._combine is sum:
            sums: dict[Any, Any] = {}
            get = sums.get
            for pairs in given:
                for key, value in pairs:
                    sums[key] = get(key, 0) + value
            self._keep(sums)
            return
        lists: dict[Any, list[Any]] = defaultdict(list)
        for pairs in given:
            for key, value in pairs:
                lists[key].append(value)
        if self._combine is None:
            self._bytes += BLOCK_BYTES + PAIR_BYTES * sum(map(len, lists.values()))
        self._keep(lists if self._combine is None else {key: self._combine(values) for key, values in lists.items()})

    def take_keys(self, given: Iterable[Iterable[Any]]) -> None:
        """Each counts 1."""
        self._keep(Counter(chain.from_iterable(given)))

    def take_table(self, table: Any) -> None:
        """Arrow's, of keys and values."""
        is_fold = self._combine in tables.FOLDS
        if not is_fold or not tables.can_be_folded(table := tables.tidied(table)):
            self.take([zip(table[0].to_pylist(), table[1].to_pylist(), strict=True)])
        elif len(table):
            self._tables.setdefault(tuple(table.schema.types), []).append(table)
            self._bytes += 3 * table.nbytes
            self._keep({})

    def _keep(self, block: dict[Any, Any]) -> None:
        do_recur = 3 * sum(map(block.__contains__, self._sample)) >= len(self._sample)
        self._sample = list(block)[:: len(block) // _SAMPLED + 1]
        if self._held:
            _join(self._held, block, block.values(), self._combine)
        else:
            self._held = block
        if self._combine is not None and len(self._held) > HOT_KEYS and not do_recur:
            self._put_away()
        if self._bytes + PAIR_BYTES * len(self._held) > self._attempt.settings.spill_bytes:
            self.spill()

    def _put_away(self) -> None:
        self._bytes += PAIR_BYTES // 2 * len(self._held)
        self._runs.append(iter([frames.pickled(b"", each) for each in _in_order(self._held, FRAME_VALUES // 16)]))

    def spill(self) -> None:
        for alike in self._tables.values():
            assert self._combine is not None
            self._write(tables.folded(alike, self._combine, FRAME_VALUES // 2))
        if self._runs:
            self._put_away()
        self._write(merged(self._runs, b"", self._combine) if self._runs else _in_order(self._held, FRAME_VALUES // 2))
        self._runs, self._tables, self._bytes = [], {}, 0

    def _write(self, slices: Iterable[Columns]) -> None:
        """All is done to a slice while the cache has it."""
        count, runs, waiting = self._attempt.task.plan.reducers, defaultdict[int, list[bytes]](list), dict[int, Columns]()
        for keys, values in slices:
            for number, (own, theirs) in _dealt(self._partitions(keys), keys, values).items():
                if number not in range(count):
                    raise JobError(f"partition gave {number!r:.80} for {own[0]!r:.80}: give a number from 0 to {count - 1}")
                part = waiting.setdefault(number, ([], []))
                part[0].extend(own)
                part[1].extend(theirs)
                if len(part[0]) >= FRAME_VALUES // 4:
                    runs[number] += self._frames(*waiting.pop(number))
        for number, part in waiting.items():
            runs[number] += self._frames(*part)
        for number, run in runs.items():
            self._attempt.spill(int(number), run)

    def _partitions(self, keys: list[Any]) -> list[int]:
        count = self._attempt.task.plan.reducers
        if self._partition is not None:
            return [self._partition(key, count) for key in keys]
        try:
            return [crc % count for crc in map(crc32, map(str.encode, keys))]
        except (TypeError, UnicodeError):
            return [crc % count for crc in map(crc32, map(stable, keys))]

    def _frames(self, keys: list[Any], values: list[Any]) -> Iterator[bytes]:
        before = range(len(keys) + 1) if self._combine else list(accumulate(map(len, values), initial=0))
        start = 0
        while start < len(keys):
            end = bisect_right(before, before[start] + FRAME_VALUES)
            yield frames.pickled(self._attempt.task.secret, (keys[start:end], values[start:end]))
            start = end


class _Head:
    """What is read of a run and not yet merged."""

    def __init__(self, run: Run, secret: bytes) -> None:
        self._run, self._secret = run, secret
        self.keys: list[Any] = []
        self._values: list[Any] = []
        self._low = 0

    def fill(self) -> bool:
        if len(self.keys) <= self._low and (payload := next(self._run, None)) is not None:
            keys, values = frames.unpickled(self._secret, payload)
            self.keys, self._values, self._low = self.keys + keys, self._values + values, len(keys) // 2
        return bool(self.keys)

    def up_to(self, bound: Any) -> Columns:
        end = len(self.keys) if self.keys[-1] == bound else bisect_right(self.keys, bound)
        taken = self.keys[:end], self._values[:end]
        del self.keys[:end], self._values[:end]
        return taken


def merged(runs: list[Run], secret: bytes, combine: Combine | None) -> Iterator[Columns]:
    """A reducer's side: each key once, in order, with all that belongs to it."""
    heads = [_Head(run, secret) for run in runs]
    while heads := [head for head in heads if head.fill()]:
        bound, window = _ordered({head.keys[-1] for head in heads})[0], dict[Any, Any]()
        for head in heads:
            _join(window, *head.up_to(bound), combine)
        yield (keys := _ordered(window)), list(map(window.__getitem__, keys))
