"""The shuffle of lines, or of records of one size, which stay bytes from end to end: a run is cut where a search says, and a
window of all runs is merged by sorting it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from typing import Any, Final

from loggos.jobs.frames import Run
from loggos.jobs.limits import FRAME_BYTES

_WORD: Final = 8  # bytes of a record that are compared as one number


def gathered(blocks: Iterable[bytes], size: int) -> Iterator[bytes]:
    """Joined until they have so many bytes."""
    held, count = list[bytes](), 0
    for block in blocks:
        held.append(block)
        if (count := count + len(block)) >= size:
            whole, held, count = b"".join(held), [], 0
            yield whole
    if held:
        yield b"".join(held)


class Order:
    """By bytes, or by `key` of each. `width`: of records; 0 for lines, each with its end, which is not compared."""

    def __init__(self, width: int = 0, key: Callable[[bytes], Any] | None = None) -> None:
        self._width, self._key = width, key
        self._has_numpy = find_spec("numpy") is not None

    def records(self, data: bytes) -> list[bytes]:
        width = self._width
        return [data[at : at + width] for at in range(0, len(data), width)] if width else data.split(b"\n")[:-1]

    def joined(self, records: list[bytes]) -> bytes:
        return b"".join(records) if self._width else b"\n".join([*records, b""])

    def sorted(self, data: bytes) -> bytes:
        width = self._width or data.find(b"\n") + 1
        is_worth = self._has_numpy and self._key is None and len(data) > FRAME_BYTES and width > _WORD and not len(data) % width
        found = _sorted_rows(data, width, not self._width) if is_worth else None
        return found or self.joined(sorted(self.records(data), key=self._key))

    def _around(self, data: bytes, at: int) -> tuple[int, int, Any]:
        """Start, end and key of the record that holds this byte."""
        start = at - at % self._width if self._width else data.rfind(b"\n", 0, at) + 1
        end = start + self._width if self._width else data.index(b"\n", at) + 1
        record = data[start : end if self._width else end - 1]
        return start, end, record if self._key is None else self._key(record)

    def behind(self, data: bytes, bound: Any) -> int:
        """Where the sorted records begin that are greater."""
        low, high = 0, len(data)
        while low < high:
            start, end, key = self._around(data, (low + high) // 2)
            low, high = (low, start) if bound < key else (end, high)
        return low

    def frames(self, data: bytes, start: int, end: int) -> Iterator[bytes]:
        while start < end:
            stop = self._around(data, min(start + FRAME_BYTES, end) - 1)[1]
            yield data[start:stop]
            start = stop

    def merged(self, runs: list[Run]) -> Iterator[bytes]:
        heads = dict.fromkeys(runs, b"")
        while True:
            filled = {run: data + next(run, b"") if len(data) < FRAME_BYTES // 2 else data for run, data in heads.items()}
            if not (heads := {run: data for run, data in filled.items() if data}):
                return
            bound = min([self._around(data, len(data) - 1)[2] for data in heads.values()])
            cuts = {run: self.behind(data, bound) for run, data in heads.items()}
            window = b"".join([memoryview(heads[run])[:cut] for run, cut in cuts.items()])
            yield self.sorted(window) if len(heads) > 1 else window
            heads = {run: heads[run][cut:] for run, cut in cuts.items()}


def _sorted_rows(data: bytes, width: int, are_lines: bool) -> bytes | None:
    """By their first bytes as numbers; those that tie, as wholes. None: they are lines of different lengths."""
    import numpy as np

    count, flat = len(data) // width, np.frombuffer(data, np.uint8)
    if are_lines:
        ends = sum([np.count_nonzero(flat[at : at + FRAME_BYTES] == 10) for at in range(0, len(data), FRAME_BYTES)])
        if ends != count or not (flat[width - 1 :: width] == 10).all():
            return None
    words = np.ndarray((count,), ">u8", data, strides=(width,)).astype(np.uint64)
    rows, order = np.frombuffer(data, f"S{width}"), words.argsort()
    if len(same := np.flatnonzero(np.diff(words[order]) == 0)):
        tied = np.union1d(same, same + 1)
        order[tied] = order[tied][rows[order[tied]].argsort()]
    return rows.take(order).tobytes()
