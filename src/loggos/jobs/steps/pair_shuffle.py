"""The shuffle for key-value pairs. A mapper collects them in a dict, combines them, and spills them as sorted runs. A reducer
merges the runs one window at a time.

A frame holds a list of keys and a parallel list with each key's values, or with its single value if there is a combiner. Values
keep the order of their splits and records. Spills depend only on the data, so even sums of floats are equal on every engine.
"""

from __future__ import annotations

import datetime
import numbers
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from decimal import Decimal
from enum import Enum
from itertools import accumulate, chain, compress, islice
from typing import Any, Final
from uuid import UUID
from zlib import crc32

from loggos.jobs import frames
from loggos.jobs.attempt import Attempt
from loggos.jobs.frames import Run
from loggos.jobs.inputs.formats import slices as table_slices
from loggos.jobs.limits import BLOCK_BYTES, COMBINER_KEYS_MAX, FRAME_VALUES, SLOT_BYTES, TEXT_BYTES
from loggos.jobs.memory_estimates import next_count, size_of
from loggos.jobs.records import JobError
from loggos.jobs.steps import arrow_combiner
from loggos.jobs.steps.merge_passes import reduce_run_count

Combine = Callable[[list[Any]], Any]
Partition = Callable[[Any, int], int]
Columns = tuple[list[Any], list[Any]]
_SAMPLED: Final = 200
_SUMS_SAMPLED: Final = 64
_CHUNK_MAX: Final = 8_192  # pairs between two checks of memory, while the values are integers or are summed
_OBJECTS_MAX: Final = 128  # the same for other values, whose size may change suddenly
_FEW: Final = 4  # Up to this many partitions, one pass in C for each is faster than a single pass in Python.


def stable_key_bytes(key: Any) -> bytes:
    """Return bytes that are equal for equal keys in every process. Raises JobError for an unsupported key."""
    if isinstance(key, str):
        return key.encode(errors="surrogatepass")
    if isinstance(key, bytes):
        return key
    if isinstance(key, tuple):
        return b"\0".join(map(stable_key_bytes, key))
    if isinstance(key, numbers.Real | Decimal) and key == key:
        return b"%d" % hash(key)  # The hash of a number is the same in every process.
    if isinstance(key, datetime.datetime):
        return (key.astimezone(datetime.UTC) if key.tzinfo else key).isoformat().encode()
    if key is None or isinstance(key, datetime.date | UUID | Enum):
        return str(key).encode()
    raise JobError(f"{key!r:.80} cannot be a key: use text, bytes, numbers but NaN, dates, or tuples of these")


def require_pair(item: Any) -> Any:
    """Return the item. Raises JobError unless it is a key-value pair."""
    if not isinstance(item, tuple | list) or len(item) != 2:
        raise JobError(f"the mapper gave {item!r:.80}: yield key, value")
    return item


def _first_checked(given: Iterator[Iterable[Any]]) -> Iterable[Iterable[Any]]:
    """Check that the first item is a pair. Unpacking rejects other items later, but would accept a string such as "de"."""
    for items in map(iter, given):
        for first in items:
            return chain(([require_pair(first)], items), given)
    return ()


def _ordered(items: Iterable[Any], key: Callable[[Any], Any] | None = None) -> list[Any]:
    try:
        return sorted(items, key=key)
    except TypeError as error:
        raise JobError(f"keys cannot be put in order ({error}): give keys of one kind, and no None among others") from None


def _merge_into(held: dict[Any, Any], keys: Collection[Any], values: Iterable[Any], combine: Combine | None) -> None:
    """Merge distinct keys and their values into `held` in one pass. The cost is about one cache miss per key."""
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


def _split_by_partition(numbers: list[int], keys: list[Any], values: list[Any]) -> dict[int, Columns]:
    parts: dict[int, Columns] = {number: ([], []) for number in dict.fromkeys(numbers)}
    if len(parts) <= _FEW and all(type(number) is int and number in range(256) for number in parts):
        packed = bytes(numbers)
        masks = {number: packed.translate(bytes(number) + b"\1" + bytes(255 - number)) for number in parts}
        return {number: (list(compress(keys, mask)), list(compress(values, mask))) for number, mask in masks.items()}
    for number, key, value in zip(numbers, keys, values, strict=True):
        part_keys, part_values = parts[number]
        part_keys.append(key)
        part_values.append(value)
    return parts


def _in_order(held: dict[Any, Any], chunk_keys: int) -> Iterator[Columns]:
    """Empty the dict, and yield its keys and values in key order, `chunk_keys` at a time."""
    keys = list(held)
    values = list(held.values())
    held.clear()
    order = _ordered(range(len(keys)), keys.__getitem__)
    for some in (order[at : at + chunk_keys] for at in range(0, len(order), chunk_keys)):
        yield list(map(keys.__getitem__, some)), list(map(values.__getitem__, some))


def _size_of_keys(block: dict[Any, Any], count: int) -> int:
    """Return the bytes of the newest `count` keys. Joining is the quickest way to check that all are text, and to measure it."""
    keys = list(islice(reversed(block), count))
    try:
        return TEXT_BYTES * count + len("".join(keys))
    except TypeError:
        return size_of(keys)


def _size_of_sums(block: dict[Any, Any], count: int) -> int:
    """Return the bytes of the newest `count` sums. They are numbers or arrays, so the last few stand for all."""
    sample = list(islice(reversed(block.values()), min(count, _SUMS_SAMPLED)))
    return size_of(sample) * count // max(len(sample), 1)


class MapOutputCollector:
    """Collects, combines and spills a mapper's output.

    In a large dict, each key costs several CPU cache misses, and as many again when it is sorted. Combined pairs are therefore
    moved to a sorted run in memory while the dict is still small, and a spill merges those runs. This is not done if a third of
    one block's keys recur in the next, because each key would then be sorted many times.
    """

    def __init__(self, attempt: Attempt, combine: Combine | None, partition: Partition | None) -> None:
        self._attempt = attempt
        self._combine = combine
        self._partition = partition
        self._held: dict[Any, Any] = {}
        self._sample: list[Any] = []  # a sample of the previous block's keys
        self._runs: list[Run] = []
        self._tables: dict[object, list[Any]] = {}  # grouped by their column types
        self._bytes = 0  # the memory of the runs and tables
        self._held_bytes = 0
        self._chunk = 4  # pairs until the next check of memory
        self._is_exhausted = False

    def collect(self, given: Iterable[Iterable[tuple[Any, Any]]]) -> None:
        """Collect the pairs that the mapper produced for each record of a block."""
        self._gather(_first_checked(iter(given)), self._sum_up if self._combine is sum else self._group, dict)

    def collect_keys(self, given: Iterable[Iterable[Any]]) -> None:
        """Collect keys, each with the value 1."""
        self._gather(given, self._count, Counter)

    def _end(self) -> Iterator[Any]:
        self._is_exhausted = True
        yield from ()

    def _gather(self, given: Iterable[Iterable[Any]], add: Callable[[Any, Iterator[Any]], int], kind: type) -> None:
        """Consume the items in chunks, so that a spill can happen in the middle of one record's output."""
        items = chain.from_iterable(chain(given, self._end()))
        limit = max(self._attempt.settings.spill_bytes // 4, BLOCK_BYTES)
        is_sum = self._combine is sum
        self._is_exhausted = False
        while not self._is_exhausted:
            block = kind() if is_sum else defaultdict(list)
            key_bytes = value_bytes = 0
            while not self._is_exhausted and key_bytes + value_bytes < limit:
                before = len(block)
                added = add(block, items)
                new = len(block) - before
                # A key also owns its sum, or its list of values.
                own = _size_of_sums(block, new) if is_sum and kind is dict else 32 * new
                own += _size_of_keys(block, new) + (SLOT_BYTES if is_sum else 3 * SLOT_BYTES) * new
                key_bytes += own
                value_bytes += added
                self._chunk = next_count(self._chunk, own + added, _CHUNK_MAX)
            if self._combine is not None and not is_sum:
                block = {key: self._combine(values) for key, values in block.items()}
                value_bytes = size_of(block.values())
            self._keep(block, key_bytes, value_bytes)

    def _count(self, counts: Counter[Any], keys: Iterator[Any]) -> int:
        counts.update(islice(keys, self._chunk))
        return 0

    def _sum_up(self, sums: dict[Any, Any], pairs: Iterator[Any]) -> int:
        get = sums.get
        for key, value in islice(pairs, self._chunk):
            sums[key] = get(key, 0) + value
        return 0

    def _group(self, lists: dict[Any, list[Any]], pairs: Iterator[Any]) -> int:
        """Return the bytes of the values that were added."""
        objects = []
        for key, value in islice(pairs, self._chunk):
            lists[key].append(value)
            if type(value) is not int:
                objects.append(value)
                if len(objects) == _OBJECTS_MAX:
                    self._chunk = _OBJECTS_MAX
                    break
        return size_of(objects) + SLOT_BYTES * (len(objects) if self._is_exhausted else self._chunk)

    def collect_table(self, table: Any) -> None:
        """Collect an Arrow table of keys and values."""
        is_fold = self._combine in arrow_combiner.FOLDS
        if not is_fold or not arrow_combiner.can_be_folded(table := arrow_combiner.normalize(table)):
            self.collect(zip(part[0].to_pylist(), part[1].to_pylist(), strict=True) for part in table_slices(table))
        elif len(table):
            self._tables.setdefault(tuple(table.schema.types), []).append(table)
            self._bytes += 3 * table.nbytes
            self._keep({}, 0, 0)

    def _keep(self, block: dict[Any, Any], key_bytes: int, value_bytes: int) -> None:
        before = len(self._held)
        keys_recur = 3 * sum(map(block.__contains__, self._sample)) >= len(self._sample)
        self._sample = list(block)[:: len(block) // _SAMPLED + 1]
        if self._held:
            _merge_into(self._held, block, block.values(), self._combine)
        else:
            self._held = block
        self._held_bytes += value_bytes + key_bytes * (len(self._held) - before) // max(len(block), 1)
        limit = self._attempt.settings.spill_bytes
        if self._combine not in (None, sum) and self._bytes + self._held_bytes > limit:
            # So far every combined value was assumed to grow, as a set does. A maximum does not.
            measured = size_of(self._held) + size_of(self._held.values()) + SLOT_BYTES * len(self._held)
            self._held_bytes = measured if 2 * measured < self._held_bytes else self._held_bytes
        if self._combine is not None and len(self._held) > COMBINER_KEYS_MAX and not keys_recur:
            self._flush_to_run()
        if self._bytes + self._held_bytes > limit:
            self.spill()

    def _flush_to_run(self) -> None:
        self._bytes += max(self._held_bytes - 2 * SLOT_BYTES * len(self._held), 0)  # Pickled objects have no object headers.
        self._held_bytes = 0
        self._runs.append(iter([frames.dumps(b"", each) for each in _in_order(self._held, FRAME_VALUES // 16)]))

    def spill(self) -> None:
        """Write everything that was collected as sorted runs, and free its memory."""
        for alike in self._tables.values():
            assert self._combine is not None
            self._write(arrow_combiner.fold(alike, self._combine, FRAME_VALUES // 2))
        if self._runs:
            self._flush_to_run()
        self._write(merge_runs(self._runs, b"", self._combine) if self._runs else _in_order(self._held, FRAME_VALUES // 2))
        self._runs = []
        self._tables = {}
        self._bytes = 0
        self._held_bytes = 0

    def _write(self, slices: Iterable[Columns]) -> None:
        """Partition and pickle sorted slices. Each slice is processed completely while it is in the CPU cache."""
        count = self._attempt.task.plan.reducers
        runs = defaultdict[int, list[bytes]](list)
        waiting = dict[int, Columns]()
        for keys, values in slices:
            for number, (part_keys, part_values) in _split_by_partition(self._partitions(keys), keys, values).items():
                if number not in range(count):
                    raise JobError(f"partition gave {number!r:.80} for {part_keys[0]!r:.80}: give a number from 0 to {count - 1}")
                part = waiting.setdefault(number, ([], []))
                part[0].extend(part_keys)
                part[1].extend(part_values)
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
            return [crc % count for crc in map(crc32, map(stable_key_bytes, keys))]

    def _frames(self, keys: list[Any], values: list[Any]) -> Iterator[bytes]:
        before = range(len(keys) + 1) if self._combine else list(accumulate(map(len, values), initial=0))
        start = 0
        while start < len(keys):
            end = bisect_right(before, before[start] + FRAME_VALUES)
            yield from _payloads(self._attempt.task.secret, keys[start:end], values[start:end])
            start = end


def _payloads(secret: bytes, keys: list[Any], values: list[Any]) -> Iterator[bytes]:
    """Yield frames of about a block at most, for a reducer holds one of each run. A key's values are never split."""
    payload = frames.dumps(secret, (keys, values))
    if len(payload) <= BLOCK_BYTES or len(keys) == 1:
        yield payload
        return
    chunk_keys = max(len(keys) * BLOCK_BYTES // (2 * len(payload)), 1)
    del payload
    for at in range(0, len(keys), chunk_keys):
        yield from _payloads(secret, keys[at : at + chunk_keys], values[at : at + chunk_keys])


class HotKeys:
    """Finds the key with the most values in a reducer, so that a warning or a memory failure can name it."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._bytes = Counter[Any]()  # the size of each frame's largest key, until that key is reduced
        self._most = BLOCK_BYTES

    def observe(self, keys: list[Any], values: list[list[Any]]) -> None:
        """Account for the largest key of a frame that was just read."""
        counts = list(map(len, values))
        place = counts.index(max(counts))
        key = keys[place]
        sample = values[place][:16]
        self._bytes[key] += (size_of(sample) // len(sample) + 8) * counts[place]
        if self._bytes[key] > self._most:
            self._most = self._bytes[key]
            advice = "which must fit in memory: add a combiner, or split the key"
            self._attempt.hot_key = f"the hot key {key!r:.80} has about {self._most >> 20} MiB of values or more, {advice}"
            self._attempt.heartbeat(None)

    def mark_reduced(self, last: Any) -> None:
        """Note that all keys up to `last` are reduced, and warn if the hot key was among them and exceeded the spill limit."""
        self._bytes = Counter({key: size for key, size in self._bytes.items() if key != last and key > last})
        if max(self._bytes.values(), default=0) < self._most:
            if self._attempt.hot_key and self._most > self._attempt.settings.spill_bytes:
                self._attempt.warn(self._attempt.hot_key)
            self.reset()

    def reset(self) -> None:
        """Clear the current hot key."""
        self._attempt.hot_key = ""
        self._most = BLOCK_BYTES

    def forget(self) -> None:
        """Discard all sizes, because the same values are about to be read again."""
        self._bytes.clear()
        self.reset()


def merge_in_passes(runs: list[Run], attempt: Attempt, combine: Combine | None, hot: HotKeys) -> Iterator[Columns]:
    """Like `merge_runs`, but stays within the spill limit however many runs there are."""
    secret = attempt.task.secret
    chunk_keys = FRAME_VALUES // 4

    def as_one_run(group: list[Run]) -> Iterator[bytes]:
        for keys, values in merge_runs(group, secret, combine, hot):
            for at in range(0, len(keys), chunk_keys):
                yield from _payloads(secret, keys[at : at + chunk_keys], values[at : at + chunk_keys])
        hot.forget()

    return merge_runs(reduce_run_count(runs, attempt, as_one_run, _unpickled_bytes), secret, combine, hot)


def _unpickled_bytes(payload: bytes) -> int:
    """Small objects take about ten times as much memory as their pickles."""
    return min(10 * len(payload), len(payload) + BLOCK_BYTES)


class _RunCursor:
    """The part of a run that has been read and not yet merged."""

    def __init__(self, run: Run, secret: bytes, hot: HotKeys | None) -> None:
        self._run = run
        self._secret = secret
        self._hot = hot
        self.keys: list[Any] = []
        self._values: list[Any] = []
        self._low = 0  # read the next frame when at most this many keys are left

    def fill(self) -> bool:
        if len(self.keys) <= self._low and (payload := next(self._run, None)) is not None:
            keys, values = frames.loads(self._secret, payload)
            if self._hot is not None:
                self._hot.observe(keys, values)
            self.keys = self.keys + keys
            self._values = self._values + values
            self._low = len(keys) // 2
        return bool(self.keys)

    def up_to(self, bound: Any) -> Columns:
        end = len(self.keys) if self.keys[-1] == bound else bisect_right(self.keys, bound)
        taken = self.keys[:end], self._values[:end]
        del self.keys[:end], self._values[:end]
        return taken


def merge_runs(runs: list[Run], secret: bytes, combine: Combine | None, hot: HotKeys | None = None) -> Iterator[Columns]:
    """Merge sorted runs. Yields lists of keys and of their values, in key order and with each key once."""
    heads = [_RunCursor(run, secret, None if combine else hot) for run in runs]
    while heads := [head for head in heads if head.fill()]:
        bound = _ordered({head.keys[-1] for head in heads})[0]
        window = dict[Any, Any]()
        for head in heads:
            _merge_into(window, *head.up_to(bound), combine)
        keys = _ordered(window)
        yield keys, list(map(window.__getitem__, keys))
