"""Estimates the memory that a job's Python objects take, to decide when map output is spilled.

The estimates depend only on the values and not on the process, so a task spills at the same points wherever it runs.
"""

from __future__ import annotations

import pickle
import sys
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from types import MemberDescriptorType
from typing import Any, Final

from loggos.jobs.limits import BLOCK_BYTES, TEXT_BYTES

_DEPTH_MAX: Final = 12  # bounds the walk through cyclic values
_SAMPLE_MAX: Final = 16  # items that are measured of a class with its own way of pickling
_PICKLING: Final = ("__reduce_ex__", "__reduce__", "__getstate__")
_BATCH_MAX: Final = 256  # items; bounds the overshoot when items suddenly grow


def size_of(items: Collection[Any], depth: int = 0) -> int:
    """Return the approximate memory of `items` and of the objects that they contain, in bytes. `depth` counts the recursion.

    For speed, all items of one type are measured together by built-in functions.
    """
    kinds = set(map(type, items))
    if len(kinds) != 1:
        return sum(size_of([item for item in items if type(item) is kind], depth) for kind in kinds)
    kind = kinds.pop()
    if issubclass(kind, int | float | type) or depth > _DEPTH_MAX:
        return 32 * len(items)
    if issubclass(kind, str | bytes | bytearray):
        return TEXT_BYTES * len(items) + sum(map(len, items))
    if depth > 1:  # a shared or cyclic object is followed once per level
        items = dict(zip(map(id, items), items, strict=True)).values()
    if issubclass(kind, tuple | list | set | frozenset | deque):
        inner = list(chain.from_iterable(items))
        return 64 * len(items) + (48 if issubclass(kind, set | frozenset) else 8) * len(inner) + size_of(inner, depth + 1)
    if issubclass(kind, dict):
        keys = list(chain.from_iterable(items))
        values = list(chain.from_iterable(map(dict.values, items)))
        return 160 * len(items) + 32 * len(keys) + size_of(keys, depth + 1) + size_of(values, depth + 1)
    if hasattr(kind, "nbytes") and all(map(_is_flat_array, items)):
        return sum(112 + item.nbytes for item in items)
    if any(getattr(kind, name) is not getattr(object, name) for name in _PICKLING):
        # Such a class may keep its data outside Python, as an image does. Its state shows the size, but costs a copy.
        sample = list(items)[:: len(items) // _SAMPLE_MAX + 1]
        states = [part for item in sample for part in _state(item)]
        return (sum(map(sys.getsizeof, sample)) + size_of(states, depth + 1)) * len(items) // len(sample)
    slots = [slot for base in kind.__mro__[:-1] if "__slots__" in vars(base) for slot in _slots(base)]
    fields = [getattr(item, name, None) for item in items for name in slots]
    fields += [value for item in items for value in getattr(item, "__dict__", {}).values()]
    return sum(map(sys.getsizeof, items)) + 16 * len(fields) + size_of(fields, depth + 1)


def _is_flat_array(item: Any) -> bool:
    """Return whether an array's `nbytes` is its true size. For an array of Python objects, it counts only the pointers."""
    return isinstance(item.nbytes, int) and not getattr(getattr(item, "dtype", None), "hasobject", False)


def _slots(kind: type) -> list[str]:
    return [name for name, member in vars(kind).items() if isinstance(member, MemberDescriptorType)]


def _state(item: Any) -> tuple[Any, ...]:
    """Return the constructor arguments and the state that pickle would store for `item`, or () if it cannot be pickled.

    Their size serves as an estimate of the memory that `item` holds.
    """
    try:
        reduced = item.__reduce_ex__(4)
    except (TypeError, ValueError, RuntimeError, AttributeError, pickle.PicklingError):
        return ()
    return reduced[1:3] if isinstance(reduced, tuple) else ()


def next_count(count: int, size: int, most: int) -> int:
    """Return how many items the next batch should have in order to take about 1 MiB, given that `count` items took `size` bytes.

    The result is at least 1, and at most `most` and twice `count`.
    """
    return max(1, min(2 * count, most, BLOCK_BYTES * count // max(size, 1)))


def batches(items: Iterable[Any], count_max: int) -> Iterator[list[Any]]:
    """Yield the items in lists. A list ends when it takes about 1 MiB of memory, or has about `count_max` items."""
    items = iter(items)
    batch: list[Any] = []
    total = 0
    count = 4
    while some := list(islice(items, count)):
        size = size_of(some)
        count = next_count(count, size, _BATCH_MAX)
        batch += some
        total += size
        if total >= BLOCK_BYTES or len(batch) >= count_max:
            yield batch
            batch = []
            total = 0
    if batch:
        yield batch
