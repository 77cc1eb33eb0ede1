"""The shuffle for key-value pairs of Python objects.

A mapper collects pairs in a dict, combines them, and spills them as sorted runs. A reducer merges those runs, one key range at a
time. A run is stored as pickled chunks (frames). Each holds a list of keys and a parallel list with each key's values, or with
its single value if there is a combiner.

A key's values keep the order of their input splits and records. Spills depend only on the data, so even sums of floats are the
same wherever the job runs.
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
    """Return bytes to hash when partitioning by `key`. Unlike `hash()`, they are the same for equal keys in every process.

    Raises JobError for an unsupported type of key.
    """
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
    """Return an item of a mapper's output unchanged. Raises JobError unless it is a key-value pair."""
    if not isinstance(item, tuple | list) or len(item) != 2:
        raise JobError(f"the mapper gave {item!r:.80}: yield key, value")
    return item


def _first_checked(given: Iterator[Iterable[Any]]) -> Iterable[Iterable[Any]]:
    """Return a mapper's output after checking that its first item is a key-value pair. Raises JobError if it is not.

    Tuple unpacking rejects most wrong items later, but would accept a two-letter string such as "de" as a key and a value.
    """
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
    """Add distinct keys and their values to the dict `held`.

    If a key is already there, the two values are reduced with `combine`, or concatenated as lists if that is None.
    """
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
    """Empty the dict `held`, and yield its content in key order as (keys, values) lists of up to `chunk_keys` keys."""
    keys = list(held)
    values = list(held.values())
    held.clear()
    order = _ordered(range(len(keys)), keys.__getitem__)
    for some in (order[at : at + chunk_keys] for at in range(0, len(order), chunk_keys)):
        yield list(map(keys.__getitem__, some)), list(map(values.__getitem__, some))


def _size_of_keys(block: dict[Any, Any], count: int) -> int:
    """Return the approximate memory, in bytes, of the `count` keys that were added last to `block`, a dict of map output."""
    keys = list(islice(reversed(block), count))
    try:
        return TEXT_BYTES * count + len("".join(keys))
    except TypeError:
        return size_of(keys)


def _size_of_sums(block: dict[Any, Any], count: int) -> int:
    """Estimate the memory, in bytes, of the `count` values that were added last to the dict `block`.

    The values are per-key sums, so they are numbers or arrays of similar size, and a small sample is enough.
    """
    sample = list(islice(reversed(block.values()), min(count, _SUMS_SAMPLED)))
    return size_of(sample) * count // max(len(sample), 1)


class MapOutputCollector:
    """Collects, combines and spills a mapper's output, like Hadoop's MapOutputBuffer.

    Pairs are combined in a dict. In a large dict, each key costs several CPU cache misses, and as many again when it is sorted.
    The dict is therefore emptied into a sorted list in memory while it is still small, and a spill merges those lists. This is
    not done if a third of the keys of one input chunk recur in the next, because each key would then be sorted many times.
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
        """Collect a mapper's key-value pairs. `given` holds one iterable of pairs for each input record."""
        self._gather(_first_checked(iter(given)), self._sum_up if self._combine is sum else self._group, dict)

    def collect_keys(self, given: Iterable[Iterable[Any]]) -> None:
        """Collect the keys that a counting mapper (`map_keys`) yields, each with the value 1."""
        self._gather(given, self._count, Counter)

    def _end(self) -> Iterator[Any]:
        self._is_exhausted = True
        yield from ()

    def _gather(self, given: Iterable[Iterable[Any]], add: Callable[[Any, Iterator[Any]], int], kind: type) -> None:
        """Buffer a mapper's output, `given`, a few items at a time, so that it can be spilled to disk even within one record.

        `add(buffer, items)` moves some items into the dict `buffer`, and returns the bytes of their values. `kind` is the class
        of that dict if the combiner is `sum`.
        """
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
        """Move some key-value `pairs` into `lists`, which maps each key to its values. Return the bytes of the added values."""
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
        """Collect map output that is given as an Arrow table with two columns: keys and values."""
        is_fold = self._combine in arrow_combiner.FOLDS
        if is_fold:
            table = arrow_combiner.normalize(table)
        if not is_fold or not arrow_combiner.can_be_folded(table):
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
        """Sort, partition and write all map output that is buffered in memory, and free that memory."""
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
        """Partition sorted map output among the reducers, pickle it, and write it. `slices` yields (keys, values) lists."""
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
    """Pickle and sign parallel lists of keys and values, in chunks of at most about 1 MiB. A key's values are never split.

    The size is limited because a reducer holds one chunk of every map output in memory while it merges them.
    """
    payload = frames.dumps(secret, (keys, values))
    if len(payload) <= BLOCK_BYTES or len(keys) == 1:
        yield payload
        return
    chunk_keys = max(len(keys) * BLOCK_BYTES // (2 * len(payload)), 1)
    del payload
    for at in range(0, len(keys), chunk_keys):
        yield from _payloads(secret, keys[at : at + chunk_keys], values[at : at + chunk_keys])


class HotKeys:
    """Finds the key with the most data in a reducer, so that a warning about skew or an out-of-memory failure can name it."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._bytes = Counter[Any]()  # the size of each frame's largest key, until that key is reduced
        self._most = BLOCK_BYTES

    def observe(self, keys: list[Any], values: list[list[Any]]) -> None:
        """Update the estimated data size of the most frequent key in a chunk of a reducer's input, to detect skew.

        `values[i]` lists the values of `keys[i]`. If the reducer runs out of memory, its error names the largest key found.
        """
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
        """Stop tracking the data size of a reducer's keys up to the key `last`, because they have been reduced.

        If the key with the most data is among them, and exceeded the job's memory budget `spill_bytes`, log a warning about skew.
        """
        self._bytes = Counter({key: size for key, size in self._bytes.items() if key != last and key > last})
        if max(self._bytes.values(), default=0) < self._most:
            if self._attempt.hot_key and self._most > self._attempt.settings.spill_bytes:
                self._attempt.warn(self._attempt.hot_key)
            self.reset()

    def reset(self) -> None:
        """Forget which key of a reduce task has the most data, so that a later crash of the task is not blamed on that key."""
        self._attempt.hot_key = ""
        self._most = BLOCK_BYTES

    def forget(self) -> None:
        """Discard the estimates of how much data each of a reducer's keys has, which serve to detect skew.

        This is called between merge passes, because the next pass reads the same values and would count them twice.
        """
        self._bytes.clear()
        self.reset()


def merge_in_passes(runs: list[Run], attempt: Attempt, combine: Combine | None, hot: HotKeys) -> Iterator[Columns]:
    """Merge a reducer's sorted map outputs, `runs`, and yield (keys, values) lists in key order, with each key once.

    Several passes over temporary files are used if one pass would exceed the job's memory budget, `spill_bytes`. `combine`, if
    given, reduces each key's values. `hot` tracks the key with the most data, for warnings about skew.
    """
    secret = attempt.task.secret
    chunk_keys = FRAME_VALUES // 4

    def as_one_run(group: list[Run]) -> Iterator[bytes]:
        for keys, values in merge_runs(group, secret, combine, hot):
            for at in range(0, len(keys), chunk_keys):
                yield from _payloads(secret, keys[at : at + chunk_keys], values[at : at + chunk_keys])
        hot.forget()

    return merge_runs(reduce_run_count(runs, attempt, as_one_run, _unpickled_bytes), secret, combine, hot)


def _unpickled_bytes(payload: bytes) -> int:
    """Estimate the bytes of memory that a pickle takes once loaded. Small objects take about ten times their pickled size."""
    return min(10 * len(payload), len(payload) + BLOCK_BYTES)


class _RunCursor:
    """Reads one sorted map output during a merge, and buffers the keys and values that were read but not yet merged."""

    def __init__(self, run: Run, secret: bytes, hot: HotKeys | None) -> None:
        self._run = run
        self._secret = secret
        self._hot = hot
        self.keys: list[Any] = []
        self._values: list[Any] = []
        self._low = 0  # read the next frame when at most this many keys are left

    def fill(self) -> bool:
        payload = next(self._run, None) if len(self.keys) <= self._low else None
        if payload is not None:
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
    """Merge sorted map outputs (`runs`). Yield (keys, values) lists in key order, with each key once.

    A key's values are reduced with `combine`, if given. `secret` verifies the pickled data, and `hot` tracks the largest key.
    """
    heads = [_RunCursor(run, secret, None if combine else hot) for run in runs]
    while heads := [head for head in heads if head.fill()]:
        bound = _ordered({head.keys[-1] for head in heads})[0]
        window = dict[Any, Any]()
        for head in heads:
            _merge_into(window, *head.up_to(bound), combine)
        keys = _ordered(window)
        yield keys, list(map(window.__getitem__, keys))
