"""The shuffle's sort and merge for lines and fixed-size records, which stay unparsed bytes throughout.

To merge sorted map outputs, a reducer takes the records up to a common key from each, which it finds by binary search. It sorts
that window of records in memory, and repeats.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from typing import Any, Final

from loggos.jobs.attempt import Attempt
from loggos.jobs.frames import Run
from loggos.jobs.limits import BLOCK_BYTES, FRAME_BYTES
from loggos.jobs.steps.merge_passes import reduce_run_count

_COPIES: Final = 2  # copies of a frame during a merge: the one that was read, and its two parts
_WORD: Final = 8  # bytes of a record that are compared as one number


def concatenate_blocks(blocks: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Concatenate consecutive blocks until each result has at least `size` bytes. The last may have fewer."""
    held = list[bytes]()
    count = 0
    for block in blocks:
        held.append(block)
        if (count := count + len(block)) >= size:
            whole = b"".join(held)
            held = []
            count = 0
            yield whole
    if held:
        yield b"".join(held)


class RecordOrder:
    """Sorts and merges records that are concatenated in byte strings, comparing their bytes or `key(record)`.

    `width` is the size of a record in bytes, or 0 for lines. A line's final line feed is not compared.
    """

    def __init__(self, width: int = 0, key: Callable[[bytes], Any] | None = None) -> None:
        self._width = width
        self._key = key
        self._has_numpy = find_spec("numpy") is not None

    def records(self, data: bytes) -> list[bytes]:
        """Split bytes into fixed-size records, or into lines without their line feeds."""
        width = self._width
        return [data[at : at + width] for at in range(0, len(data), width)] if width else data.split(b"\n")[:-1]

    def joined(self, records: list[bytes]) -> bytes:
        """Concatenate records into one byte string. If the records are lines, each gets a line feed."""
        return b"".join(records) if self._width else b"\n".join([*records, b""])

    def sorted(self, data: bytes) -> bytes:
        """Sort the lines or fixed-size records in `data`, and return them concatenated."""
        width = self._width or data.find(b"\n") + 1
        can_use_numpy = (
            self._has_numpy and self._key is None and len(data) > FRAME_BYTES and width > _WORD and not len(data) % width
        )
        found = _sorted_rows(data, width, not self._width) if can_use_numpy else None
        return found or self.joined(sorted(self.records(data), key=self._key))

    def _record_at(self, data: bytes, at: int) -> tuple[int, int, Any]:
        """Return the start, end and key of the record that contains the byte at `at`."""
        start = at - at % self._width if self._width else data.rfind(b"\n", 0, at) + 1
        end = start + self._width if self._width else data.index(b"\n", at) + 1
        record = data[start : end if self._width else end - 1]
        return start, end, record if self._key is None else self._key(record)

    def upper_bound(self, data: bytes, bound: Any) -> int:
        """Return the offset in sorted data of the first record whose key is greater than `bound`."""
        low = 0
        high = len(data)
        while low < high:
            start, end, key = self._record_at(data, (low + high) // 2)
            low, high = (low, start) if bound < key else (end, high)
        return low

    def frames(self, data: bytes, start: int, end: int, frame_bytes: int = FRAME_BYTES) -> Iterator[bytes]:
        """Cut `data[start:end]` into chunks of about `frame_bytes`, each of which ends at a record boundary."""
        while start < end:
            stop = self._record_at(data, min(start + frame_bytes, end) - 1)[1]
            yield data[start:stop]
            start = stop

    def merged(self, runs: list[Run], attempt: Attempt, window_bytes: int) -> Iterator[bytes]:
        """Merge `runs`, which are sorted streams of map output, and return an iterator over chunks of their records in order.

        About `window_bytes` of records are sorted in memory at a time.
        """
        window_bytes = max(window_bytes, BLOCK_BYTES)

        def as_one_run(group: list[Run]) -> Iterator[bytes]:
            for window in self._windows(group, window_bytes):
                yield from self.frames(window, 0, len(window))

        return self._windows(reduce_run_count(runs, attempt, as_one_run, lambda frame: _COPIES * len(frame)), window_bytes)

    def _windows(self, runs: list[Run], window_bytes: int) -> Iterator[bytes]:
        for pieces in self._pieces(runs, FRAME_BYTES):
            if sum(map(len, pieces)) <= 2 * window_bytes:
                yield self._sorted_pieces(pieces)
                continue
            # Sorting takes many times the size of short lines, so the pieces are merged in smaller frames.
            frame_bytes = window_bytes // len(pieces) + 1
            finer = [self.frames(bytes(piece), 0, len(piece), frame_bytes) for piece in pieces]
            pieces.clear()
            yield from map(self._sorted_pieces, self._pieces(finer, frame_bytes))

    def _sorted_pieces(self, pieces: list[memoryview]) -> bytes:
        window = b"".join(pieces)
        is_sorted = len(pieces) == 1
        pieces.clear()  # frees the frames
        return window if is_sorted else self.sorted(window)

    def _pieces(self, runs: list[Run], frame_bytes: int) -> Iterator[list[memoryview]]:
        """Read sorted streams of map output in step, and yield lists with the next piece of each stream.

        No record in a later list sorts before any record of an earlier one, so sorting each list on its own merges the streams.
        """
        heads = dict.fromkeys(runs, b"")
        while True:
            for run, data in list(heads.items()):
                if len(data) <= frame_bytes // 2:
                    heads[run] = data + next(run, b"")
                if not heads[run]:
                    del heads[run]
            if not heads:
                return
            bound = min([self._record_at(data, len(data) - 1)[2] for data in heads.values()])
            pieces = []
            for run, data in heads.items():
                if cut := self.upper_bound(data, bound):
                    pieces.append(memoryview(data)[:cut])
                    heads[run] = data[cut:]
            yield pieces


def _sorted_rows(data: bytes, width: int, are_lines: bool) -> bytes | None:
    """Sort the concatenated records of `width` bytes each in `data` with numpy, and return them concatenated.

    If `are_lines` is true and the lines turn out not to be all `width` bytes long, return None.
    """
    import numpy as np

    count = len(data) // width
    flat = np.frombuffer(data, np.uint8)
    if are_lines:
        ends = sum([np.count_nonzero(flat[at : at + FRAME_BYTES] == 10) for at in range(0, len(data), FRAME_BYTES)])
        if ends != count or not (flat[width - 1 :: width] == 10).all():
            return None
    words = np.ndarray((count,), ">u8", data, strides=(width,)).astype(np.uint64)
    rows = np.frombuffer(data, f"S{width}")
    order = words.argsort()
    same = np.flatnonzero(np.diff(words[order]) == 0)
    if len(same):
        tied = np.union1d(same, same + 1)
        order[tied] = order[tied][rows[order[tied]].argsort()]
    return rows.take(order).tobytes()
