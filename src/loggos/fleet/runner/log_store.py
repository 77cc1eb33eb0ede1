"""The runner's record of whose output it has, and the removal of applications' output by age and by size.

A task's directory has the file `source.json`, unless an older runner has started it. Applications that together exceed the node's
bound are cut to an equal share, so the one that floods loses its own output first. Files are removed in short steps.
"""

from __future__ import annotations

import heapq
import json
import os
import shutil
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Final

from loggos.fleet.runner.interface import LogSource
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.log_limits import DISK_SHARE, ExpiryClock, ReadClocks, equal_share
from loggos.fleet.runner.log_streams import StoredStream
from loggos.fleet.runner.log_text import NEVER_US, STREAM_NAMES
from loggos.fleet.runner.logs import LogBudget, remove_segment, segments
from loggos.fleet.runner.protocol import known_fields
from loggos.fleet.runner.trees import remove_tree

TASKS_MAX: Final = 20_000  # of all applications, whose output is kept; each takes some of the runner's memory
BLOCK_BYTES: Final = 4_096  # the least that a file takes
STEP_MS: Final = 20  # of removals, between two turns of the runner's loop
CHECK_MS_MAX: Final = 3_600_000  # between two checks while there is output, in case the clock was changed
_SOURCE: Final = "source.json"


@dataclass(slots=True)
class Kept:
    """The output of one task. `serial` rises with each task that the node starts."""

    source: LogSource
    serial: int
    size_bytes: int = 0
    oldest: tuple[float, str, int] | None = None  # the last write, stream and offset of the next segment to remove
    times_us: tuple[int, int] = (0, NEVER_US)  # between which all its stamps are


def _host_clocks() -> tuple[float, float]:
    return time.time(), now_ms() / 1000


class LogStore:
    """The output of all tasks of a node. `advance` must be called at `due_ms`, unless that is 0."""

    def __init__(self, layout: Layout, bytes_max: int = 0, read_clocks: ReadClocks = _host_clocks) -> None:
        self.layout = layout
        self._clock = ExpiryClock(layout.log_clock, read_clocks)
        self._bytes_max = bytes_max
        found = {int(name): self.load(int(name)) for name in os.listdir(layout.logs) if name.isdecimal()}
        self.kept = {task: kept for task, kept in found.items() if kept and kept.source.application}
        self.live: set[int] = set()
        self.trimmed_us: dict[str, int] = {}  # by application: earlier output may have been removed for lack of space
        with suppress(OSError, ValueError):
            self.trimmed_us = json.loads(layout.trimmed_logs.read_bytes())
        self._serial = max((kept.serial for kept in found.values() if kept), default=0)
        self._others = LogBudget(layout, others=self.kept)
        self._limits: dict[str, tuple[int, int]] = {}  # the time in ms and the bytes that the agent has last named
        self._unmeasured = set(self.kept)
        self._unwanted: set[int] = set()  # ended tasks that no search finds, and whose files have yet to be removed
        self._steps: Iterator[None] | None = None
        self.due_ms = now_ms() if self.kept else 0
        self.version = self.first_version = time.time_ns() // 1000
        self.written = {kept.source.application: self.version for kept in self.kept.values()}  # the version of each last write

    def load(self, task: int) -> Kept | None:
        """Return the record of a task from the disk, or None if it has no stamped output."""
        try:
            values = json.loads((self.layout.output(task) / _SOURCE).read_bytes())
            return Kept(LogSource(**known_fields(LogSource, values)), int(values["serial"]))
        except (OSError, ValueError, KeyError, TypeError):
            return None

    def open(self, task: int, source: LogSource | None) -> None:
        """Give a task an empty directory for its output. Raises OSError."""
        source = source or LogSource()
        self.kept.pop(task, None)
        self._unwanted.discard(task)
        self._others.open(task)
        self._serial = max(self._serial + 1, time.time_ns() // 1000)
        self.live.add(task)
        if source.application:
            self.kept[task] = Kept(source, self._serial)
        with suppress(OSError):  # a full disk must not keep the task from running
            path = self.layout.output(task) / _SOURCE
            path.touch(0o600)
            path.write_text(json.dumps({**asdict(source), "serial": self._serial}))

    def on_write(self, task: int) -> None:
        """Record that a task has written."""
        if task in self.kept:
            self.version += 1
            self.written[self.kept[task].source.application] = self.version

    def on_rotation(self, task: int) -> None:
        """Record that a task has completed a segment."""
        if task in self.kept:
            self._unmeasured.add(task)
            self.due_ms = now_ms()
        else:
            self._others.trim(self.live - self.kept.keys())

    def close(self, task: int) -> None:
        """Record that a task writes no more."""
        self.live.discard(task)
        if task not in self.kept:
            self._others.close(task)
        self.on_write(task)
        self.on_rotation(task)

    def tasks_of(self, application: str) -> list[int]:
        """Return the tasks of an application that have output here."""
        return [task for task, kept in self.kept.items() if kept.source.application == application]

    def retain(self, applications: Mapping[str, tuple[int, int, int]]) -> bool:
        """Take each application's first task, time in ms and bytes. Remove all other output, and return whether it is gone."""
        self._limits = {name: (keep_ms, size_bytes) for name, (_, keep_ms, size_bytes) in applications.items()}
        first_tasks = {name: first_task for name, (first_task, _, _) in applications.items()}
        self.written = {name: version for name, version in self.written.items() if name in applications}
        self.trimmed_us = {name: time_us for name, time_us in self.trimmed_us.items() if name in applications}
        removed = [task for task, kept in self.kept.items() if task < first_tasks.get(kept.source.application, task + 1)]
        return self.discard(removed) and self.live.isdisjoint(removed)

    def discard(self, tasks: Collection[int]) -> bool:
        """Remove the output of those of `tasks` that have ended, and return whether it is gone. The rest goes in steps."""
        for task in set(tasks) - self.live:
            self.kept.pop(task, None)
            self._unwanted.add(task)
        self._steps = None
        self.due_ms = now_ms()
        self.advance()
        return not self._unwanted

    def advance(self) -> None:
        """Do a step of the removals, if one is due."""
        stop_ms = now_ms() + STEP_MS
        while 0 < self.due_ms <= now_ms() < stop_ms:
            self._steps = self._steps or self._removal_steps()
            try:
                next(self._steps)
            except StopIteration:
                self._steps = None

    def _removal_steps(self) -> Iterator[None]:
        for task in list(self._unwanted):
            if task in self._unwanted:  # unless its id was used again meanwhile
                remove_tree(self.layout.output(task))
                if not os.path.lexists(self.layout.output(task)):
                    self._unwanted.remove(task)
            yield
        while self._unmeasured:
            self._measure(self._unmeasured.pop())
            yield
        groups: dict[str, dict[int, Kept]] = {}
        for task, kept in self.kept.items():
            groups.setdefault(kept.source.application, {})[task] = kept
        limits = {name: self._limits_of(name, group.values()) for name, group in groups.items()}
        sizes = [min(sum(kept.size_bytes for kept in group.values()), limits[name][1]) for name, group in groups.items()]
        share_bytes = equal_share(sizes, self._node_bytes())
        share_tasks = equal_share([len(group) for group in groups.values()], TASKS_MAX)
        waits_s: list[float] = []
        for name, group in groups.items():
            cutoff_s = self._clock.cutoff_s(limits[name][0])
            yield from self._trim(name, group, cutoff_s, min(limits[name][1], share_bytes), share_tasks)
            waits_s += [kept.oldest[0] - cutoff_s for kept in group.values() if kept.oldest]
        wait_ms = 0 if self._unmeasured else min(min(waits_s, default=0) * 1000 + 1, CHECK_MS_MAX)
        self.due_ms = now_ms() + max(int(wait_ms), 0) if waits_s or self._unmeasured else 0

    def _limits_of(self, application: str, group: Collection[Kept]) -> tuple[int, int]:
        newest = max(group, key=lambda kept: kept.serial).source
        return self._limits.get(application, (newest.keep_ms, newest.size_bytes))

    def _node_bytes(self) -> int:
        with suppress(OSError):
            return self._bytes_max or int(shutil.disk_usage(self.layout.logs).total * DISK_SHARE)
        return NEVER_US

    def _trim(self, application: str, group: dict[int, Kept], cutoff_s: float, bytes_max: int, tasks_max: int) -> Iterator[None]:
        """Remove an application's oldest segments until the rest is within the limits."""
        size_bytes = sum(kept.size_bytes for kept in group.values())
        queue = [(kept.oldest, task) for task, kept in group.items() if kept.oldest]
        heapq.heapify(queue)
        while queue:
            (written_s, stream, offset), task = heapq.heappop(queue)
            if self.kept.get(task) is not (kept := group[task]):  # its id was used again, as after a restore
                continue
            if written_s > cutoff_s:
                if size_bytes <= bytes_max and len(group) <= tasks_max:
                    return
                self._record_trim(application, written_s)
            size_bytes -= kept.size_bytes
            remove_segment(self.layout.output(task), stream, offset)
            self._measure(task)
            if task not in self.live and not (kept.oldest and kept.oldest[1]):
                remove_tree(self.layout.output(task))
                del self.kept[task], group[task]
            elif kept.oldest and kept.oldest[1:] == (stream, offset):  # The disk refuses; the next rotation tries again.
                kept.oldest = None
            else:
                size_bytes += kept.size_bytes
                if kept.oldest:
                    heapq.heappush(queue, (kept.oldest, task))
            yield

    def _record_trim(self, application: str, written_s: float) -> None:
        written_us = int(written_s * 1e6) + 20_000  # the times of files lag by up to a tick of the kernel
        self.trimmed_us[application] = max(self.trimmed_us.get(application, 0), written_us)
        with suppress(OSError):
            self.layout.trimmed_logs.parent.mkdir(mode=0o700, exist_ok=True)
            self.layout.trimmed_logs.write_text(json.dumps(self.trimmed_us))

    def _measure(self, task: int) -> None:
        if (kept := self.kept.get(task)) is None:
            return
        directory = self.layout.output(task)
        files: dict[str, os.stat_result] = {}
        with suppress(OSError), os.scandir(directory) as entries:
            files = {entry.name: entry.stat() for entry in entries}
        kept.size_bytes = BLOCK_BYTES + sum(max(status.st_size, BLOCK_BYTES) for status in files.values())
        is_live = task in self.live
        firsts = [
            (stream, offset) for stream in STREAM_NAMES for offset in segments(directory, stream)[: -1 if is_live else None][:1]
        ]
        ages = [(status.st_mtime, stream, offset) for stream, offset in firsts if (status := files.get(f"{stream}.{offset}"))]
        kept.oldest = min(ages, default=None)
        if not is_live:
            kept.oldest = kept.oldest or (files[_SOURCE].st_mtime if _SOURCE in files else 0.0, "", 0)
            if kept.times_us[1] == NEVER_US:
                spans = [span for stream in STREAM_NAMES for span in StoredStream(directory, stream).spans()]
                kept.times_us = (
                    min((span.first_us for span in spans), default=0),
                    max((span.last_us for span in spans), default=0),
                )
