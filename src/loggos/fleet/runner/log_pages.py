"""Answers a query for one page of entries (fleet/logs/entries.py has both). This runs in a short-lived fork of the runner.

A search merges the spans of all streams by time, and opens each only when the merge reaches it. A read from a position goes by
offsets, so no clock can make it miss an entry.
"""

from __future__ import annotations

import heapq
import json
import time
import zlib
from base64 import b64encode
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from loggos.fleet.runner.log_store import Kept, LogStore
from loggos.fleet.runner.log_streams import Span, StoredStream
from loggos.fleet.runner.log_text import NOTICES, STREAM_NAMES, contains, find_texts
from loggos.fleet.runner.protocol import Message

TEXT_BYTES_MAX: Final = 1 << 20  # of a page, before compression
ENTRIES_MAX: Final = 8_000
PACKED_BYTES_MAX: Final = 160 << 10  # leaves room for a position within the 256 KiB of a message between agents
TASKS_MAX: Final = 500  # that one page adds to a position, or names as unstamped
SCAN_S: Final = 1.0  # after which a search returns what it has

Row = tuple[int, int, int, int, bytes]  # the time, task, stream's rank, offset and bytes of an entry
_RANKED: Final = sorted(STREAM_NAMES)  # so that ranks are ordered as names are


class PageReader:
    """Reads one page. `request` has the query, the node, the tasks that the cluster knows here, a `Mode` and a position."""

    def __init__(self, store: LogStore, request: Message) -> None:
        self._store = store
        self._request = request
        self._query = query = request["query"]
        self._sign = -1 if query["is_backward"] else 1
        self._known = {int(task): workload for task, workload in request["known"].items()}
        own = {task: store.kept[task] for task in store.tasks_of(query["application"]) if task >= query["first_task"]}
        own = {task: kept for task, kept in own.items() if query["workload"] in ("", kept.source.workload)}
        own |= {task: kept for task in self._known.keys() - own.keys() if (kept := store.load(task))}
        self._tasks: dict[int, Kept] = {task: kept for task, kept in own.items() if query["task"] in (0, task)}
        self._page: Message = {"trimmed_us": store.trimmed_us.get(query["application"], 0)}

    def read(self) -> Message:
        """Return the page."""
        with suppress(OSError):  # The lock is created by a disk's first runner, and never written.
            self._page["begun_us"] = self._store.layout.lock.stat().st_mtime_ns // 1000
        others = sorted(self._known.keys() - self._tasks.keys())[-TASKS_MAX:]
        self._page["unstamped"] = {task: self._known[task] for task in others if self._store.layout.output(task).exists()}
        self._page["absent"] = [task for task in others if task not in self._page["unstamped"]]
        position = self._request["position"]
        if self._request["mode"] in ("search", "begin"):
            self._search(position or self._present())
        else:
            self._read_on(position["serial"], {int(task): list(each) for task, each in position["offsets"].items()})
        return self._page

    def _streams(self, task: int) -> list[StoredStream]:
        return [StoredStream(self._store.layout.output(task), stream) for stream in STREAM_NAMES]

    def _settled_end(self, task: int, stream: StoredStream) -> int:
        if task not in self._store.live or self._request["mode"] == "search":
            return stream.end
        end, is_settling = stream.settled_end(is_eager=self._request["mode"] != "ship" and not self._query["texts"])
        self._page["is_settling"] = is_settling or self._page.get("is_settling", False)
        return end

    def _rows(self, task: int, name: str, stream: StoredStream, span: Span, since_us: int, until_us: int) -> Iterator[Row]:
        texts = () if name == NOTICES else self._query["texts"]
        ignores_case = self._query["ignores_case"]
        find = (lambda block: find_texts(block, texts, ignores_case)) if texts else None
        rank = _RANKED.index(name)
        for time_us, offset, data in stream.entries(span, since_us, until_us, find, is_backward=self._sign < 0):
            if not texts or contains(data.decode(errors="backslashreplace"), texts, ignores_case):
                yield time_us, task, rank, offset, data

    def _fill(self, rows: Iterable[Row]) -> tuple[list[Row], bool]:
        """Put the first rows into the page. Return them, and whether any may be left."""
        taken: list[Row] = []
        size = 0
        is_full = False
        for row in rows:
            taken.append(row)
            size += len(row[4])
            if is_full := size >= TEXT_BYTES_MAX or len(taken) >= min(self._query["entries_max"] or ENTRIES_MAX, ENTRIES_MAX):
                break
        entries = [self._entry(*row) for row in taken]
        while (
            len(data := zlib.compress(json.dumps(entries, separators=(",", ":")).encode(), 1)) > PACKED_BYTES_MAX and entries[1:]
        ):
            del entries[max(len(entries) * PACKED_BYTES_MAX // len(data) * 9 // 10, 1) :]
            is_full = True
        self._page["data"] = b64encode(data).decode() if entries else ""
        return taken[: len(entries)], is_full

    def _entry(self, time_us: int, task: int, rank: int, offset: int, data: bytes) -> tuple[object, ...]:
        source = self._tasks[task].source
        raw = data.removesuffix(b"\n").decode(errors="backslashreplace")
        return (
            time_us,
            task,
            _RANKED[rank],
            offset,
            self._request["node"],
            source.workload or self._known[task],
            source.release,
            raw,
        )

    # --- by time ----------------------------------------------------------------------------------------------------------------

    def _present(self) -> Message:
        """Return the position after all that has been written, at which a search ends, and put it into the page."""
        live = self._store.live & self._tasks.keys()
        offsets = {task: [self._settled_end(task, stream) for stream in self._streams(task)] for task in live}
        position = {"serial": max((kept.serial for kept in self._tasks.values()), default=0), "offsets": offsets}
        self._page["position"] = position
        return position

    def _search(self, before: Message) -> None:
        after = self._query["after"] and (
            *self._query["after"][:2],
            _RANKED.index(self._query["after"][2]),
            self._query["after"][3],
        )
        since_us, until_us = self._query["since_us"], self._query["until_us"]
        if after:
            since_us, until_us = (
                (max(since_us, after[0]), until_us) if self._sign > 0 else (since_us, min(until_us, after[0] + 1))
            )
        ends = {int(task): each for task, each in before["offsets"].items()}
        queue: list[tuple[Any, ...]] = []
        for task, kept in self._tasks.items():
            if kept.times_us[1] < since_us or kept.times_us[0] >= until_us or kept.serial > before["serial"]:
                continue
            for number, (name, stream) in enumerate(zip(STREAM_NAMES, self._streams(task), strict=True)):
                stream.end = min(stream.end, ends[task][number]) if task in ends else stream.end
                spans = list(stream.spans())
                if stream.start and spans and not kept.source.application:  # Its shim has removed the older segments.
                    self._page["trimmed_us"] = max(self._page["trimmed_us"], spans[-1].first_us)
                for span in spans:
                    if span.last_us >= since_us and span.first_us < until_us:
                        edge = (span.first_us, span.start - 1) if self._sign > 0 else (span.last_us, span.stop)
                        rows = self._rows(task, name, stream, span, since_us, until_us)
                        queue.append((self._order((edge[0], task, _RANKED.index(name), edge[1])), True, len(queue), None, rows))
        taken, is_full = self._fill(self._merged(queue, after and self._order(after)))
        if is_full:
            self._set_next(taken[-1][:4])

    def _order(self, key: tuple[int, ...]) -> tuple[int, ...]:
        """Return what sorts a key in the direction of the search. Applied twice, it gives the key."""
        return key if self._sign > 0 else (-key[0], -key[1], -key[2], -key[3])

    def _set_next(self, key: tuple[int, ...]) -> None:
        self._page["next"] = key[0], key[1], _RANKED[key[2]], key[3]

    def _merged(self, queue: list[tuple[Any, ...]], after: tuple[int, ...] | None) -> Iterator[Row]:
        """Merge spans. Each is queued without a row at first, under a key that precedes all of its own."""
        heapq.heapify(queue)
        deadline_s = time.monotonic() + SCAN_S
        while queue:
            order, _, number, row, rows = queue[0]
            if after is None or order > after:
                if row is not None:
                    yield row
                elif time.monotonic() > deadline_s:
                    self._set_next(self._order(order))
                    return
            if (row := next(rows, None)) is None:
                heapq.heappop(queue)
            else:
                heapq.heapreplace(queue, (self._order(row[:4]), False, number, row, rows))

    # --- by position ------------------------------------------------------------------------------------------------------------

    def _read_on(self, serial: int, offsets: dict[int, list[int]]) -> None:
        later = sorted((kept.serial, task) for task, kept in self._tasks.items() if kept.serial > serial)
        offsets = {task: each for task, each in offsets.items() if task in self._tasks}
        for _, task in later[: max(TASKS_MAX - len(offsets.keys() - self._store.live), 0)]:
            serial = self._tasks[task].serial
            offsets[task] = [0] * len(STREAM_NAMES)
        ends: dict[int, list[int]] = {}
        sources = []
        for task, starts in offsets.items():
            for number, (name, stream) in enumerate(zip(STREAM_NAMES, self._streams(task), strict=True)):
                stream.end = max(self._settled_end(task, stream), starts[number])
                ends.setdefault(task, []).append(stream.end)
                self._page["skipped_bytes"] = self._page.get("skipped_bytes", 0) + max(stream.start - starts[number], 0)
                starts[number] = stream.start = max(stream.start, starts[number])
                sources.append(self._rows_on(task, name, stream))
        taken, is_full = self._fill(heapq.merge(*sources))
        for _, task, rank, offset, data in taken:
            offsets[task][STREAM_NAMES.index(_RANKED[rank])] = offset + len(data)
        reached = offsets if is_full else ends
        reached = {task: each for task, each in reached.items() if task in self._store.live or each != ends[task]}
        self._page["position"] = {"serial": serial, "offsets": reached}
        self._page["has_more"] = is_full or (bool(later) and later[-1][0] > serial)

    def _rows_on(self, task: int, name: str, stream: StoredStream) -> Iterator[Row]:
        for span in reversed(list(stream.spans(stream.start))):
            if span.last_us >= self._query["since_us"]:
                yield from self._rows(task, name, stream, span, self._query["since_us"], self._query["until_us"])
