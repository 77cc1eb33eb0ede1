"""Searches logs for the command line and the console: merges the pages of all nodes, and says what is missing.

What a node lacks comes from the application's topic. An entry that both have is recognised by its key.
"""

from __future__ import annotations

import heapq
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from datetime import datetime
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from loggos.base.durations import duration
from loggos.deployment.workloads.unstamped_logs import UnstampedTask
from loggos.fleet.logs.entries import NOTICES, Entry, Filter, Mode, Page
from loggos.fleet.logs.messages import Cursor, Pages, Read

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

POLL_S: Final = 0.5  # between two reads while following
OUTAGE_S: Final = 30.0  # how long following outlasts the loss of all agents: longer than a node's restart
_KEY: Final = attrgetter("time_us", "task", "stream", "offset")

Select = Callable[[list[Entry]], list[Entry]]


@dataclass(slots=True)
class _Source:
    """The pages of one node, or of the part of the topic that stands in for it."""

    read: Read | None
    gap: str = ""  # why the topic is read, as the start of a sentence
    lack: str = "its lines"
    is_awaited: bool = True
    pages: deque[list[Entry]] = field(default_factory=deque)


def moment(time_us: int) -> str:
    """Return a time in this machine's zone."""
    return datetime.fromtimestamp(time_us // 1_000_000).astimezone().strftime("%Y-%m-%d %H:%M:%S %Z")


class LogSearch:
    """One search of an application, named as "APP.", or of a workload. Its methods raise what `FleetClient.call` raises.

    `select` filters each page further. If it `will_follow`, the entries that may still grow are left to `follow`.
    """

    def __init__(self, api: FleetClient, name: str, wanted: Filter, *, select: Select = list, will_follow: bool = False) -> None:
        self._api = api
        self._name = name
        self._filter = wanted
        self._select = select
        self._mode: Mode = "begin" if will_follow else "search"
        self._paging: dict[str, Any] = {}
        self._sources: list[_Source] = []
        self._following: dict[int, Read] = {}
        self._began_us = 0
        self._unstamped: dict[int, UnstampedTask] = {}
        self.facts = Pages((), 0, is_current=True, is_finished=False)  # of the first answer, or of the last poll
        self.notes: list[str] = []  # what is missing, and why
        self.is_cut = False  # `last` has left out earlier lines

    def entries(self) -> Iterator[Entry]:
        """Yield all entries that exist at the call, oldest first. Those without a time come before the others."""
        merged = self._merged(is_backward=False)
        for task in self._unstamped.values():
            yield from self._note_unstamped(self._read_unstamped(task))
        yield from merged

    def last(self, count: int) -> list[Entry]:
        """Return the entries with the last `count` lines, oldest first. Streams without times each give that many."""
        self._paging = {"entries_max": 0 if self._filter.texts or self._select is not list else count + 1}
        found = self._take(self._merged(is_backward=True), count)
        for task in reversed(self._unstamped.values()):
            entries = self._read_unstamped(task)
            if task.has_ended and sum(entry.raw.count("\n") + 1 for entry in found) >= count:
                self.is_cut |= bool(entries)
                continue
            for stream in ("stderr", "stdout"):
                found += self._take((entry for entry in reversed(entries) if entry.stream == stream), count)
        return self._note_unstamped(found[::-1])

    def _take(self, entries: Iterator[Entry], count: int) -> list[Entry]:
        taken: list[Entry] = []
        for entry in entries:
            if count <= 0:
                self.is_cut = True
                break
            taken.append(entry)
            count -= entry.raw.count("\n") + 1 if entry.stream != NOTICES else 0
        return taken

    @property
    def cursor(self) -> Cursor:
        """What has been read, if the search `will_follow`."""
        return Cursor(tuple(self._following.values()), self._began_us)

    def poll(self, cursor: Cursor) -> list[Entry]:
        """Return the stamped entries that follow the cursor of this search or an equal one, without waiting for any."""
        self._following = {read.node: read for read in cursor.reads}
        self._began_us = cursor.began_us
        self._paging = {}
        self._mode = "follow"
        wanted = replace(self._filter, since_us=0)  # Positions say what is new, even if a clock steps back.
        self.facts = self._call(list(cursor.reads), wanted, adds_nodes=True)
        for read, page in self.facts.pages:
            self._advance(read, page)
        return list(heapq.merge(*[self._select(page.entries()) for _, page in self.facts.pages], key=_KEY))

    def follow(self) -> Iterator[list[Entry]]:
        """After `entries` or `last`, yield what is written later, until no task can write any more."""
        while True:
            stamped = self.poll(self.cursor)
            others = [entry for task in self._unstamped.values() for entry in self._read_unstamped(task)]
            yield self._note_unstamped(others) + stamped
            if not any(page.has_more for _, page in self.facts.pages):
                if self.facts.is_finished:
                    return
                time.sleep(POLL_S)

    def _advance(self, read: Read, page: Page) -> None:
        self._add_unstamped(read, page)
        if page.failure:
            self._note(f"node {read.node} {page.failure}, so its lines cannot be read at the moment")
        elif page.position is not None:
            since_us = self._began_us if read.position is None else read.since_us if page.has_more else 0
            self._following[read.node] = Read(read.node, position=page.position, since_us=since_us)
        if page.skipped_bytes and not read.since_us:
            self._note(f"node {read.node} deleted {page.skipped_bytes:,} bytes of output before they were read")

    def _call(self, reads: list[Read], wanted: Filter, *, adds_nodes: bool) -> Pages:
        arguments = {"name": self._name, "filter": wanted, "mode": self._mode, "reads": reads, **self._paging}
        result = self._api.call(
            "fleet.search_logs", retry_s=OUTAGE_S if self.facts.now_us else 0, adds_nodes=adds_nodes, **arguments
        )
        return msgspec.convert(result, Pages, str_keys=True)

    def _note(self, note: str) -> None:
        if note and note not in self.notes:
            self.notes.append(note)

    def _merged(self, *, is_backward: bool) -> Iterator[Entry]:
        """Ask all nodes for their first pages, and return the merge."""
        self._paging["is_backward"] = is_backward
        self.facts = facts = self._call([], self._filter, adds_nodes=True)
        self._began_us = facts.now_us
        expired_us = facts.now_us - facts.keep_ms * 1000 if facts.keep_ms else 0
        if 0 < self._filter.since_us < expired_us - 60_000_000 and facts.created_us < expired_us:
            self._note(f"logs are kept for {duration(facts.keep_ms)}, so those before {moment(expired_us)} are gone")
        if facts.restored_us > max(self._filter.since_us, expired_us):
            what = f"the cluster was restored at {moment(facts.restored_us)} from a backup, which holds no logs"
            self._note(f"{what}, so earlier lines are missing unless a node has kept them on its disk")
        for read, page in facts.pages:
            self._sources.append(_Source(read))
            self._receive(self._sources[-1], read, page)
            self._add_unstamped(read, page)
            if page.position is not None:
                self._following[read.node] = Read(read.node, position=page.position)
            complete_us = max(page.begun_us, page.trimmed_us)
            if complete_us > max(self._filter.since_us, facts.created_us, expired_us):
                why = "has deleted older lines for lack of space" if complete_us > page.begun_us else "was added or replaced"
                older = Read(read.node, is_archived=True, until_us=min(complete_us, self._filter.until_us))
                lack = f"any of its lines from before {moment(complete_us + 999_999)}"
                self._sources.append(_Source(older, f"node {read.node} {why}", lack, is_awaited=not is_backward))
        return _distinct(heapq.merge(*map(self._entries_of, self._sources), key=_KEY, reverse=is_backward))

    def _entries_of(self, source: _Source) -> Iterator[Entry]:
        if source.read is not None and not source.is_awaited:  # It is read only if the merge gets to this placeholder.
            yield Entry(source.read.until_us, 0, "", 0, 0, "", 0, "")
            source.is_awaited = True
        while source.pages or source.read is not None:
            if source.pages:
                yield from source.pages.popleft()
            elif source.read is not None and source.read.is_archived and source.read.node not in self.facts.archived:
                self._note(f"{source.gap}, so {source.lack} are missing")
                source.read = None
            else:
                self._fetch()

    def _fetch(self) -> None:
        """Read the next page of every source that has none in stock, so that the nodes work in parallel."""
        due = [(each, each.read) for each in self._sources if each.read is not None and each.is_awaited and not each.pages]
        due = [(source, read) for source, read in due if not read.is_archived or read.node in self.facts.archived]
        answer = self._call([read for _, read in due], self._filter, adds_nodes=False)
        for (source, read), (_, page) in zip(due, answer.pages, strict=True):
            self._receive(source, read, page)

    def _receive(self, source: _Source, read: Read, page: Page) -> None:
        self._note(page.note)
        if not page.failure:
            source.pages.append(self._select(page.entries()))
            source.read = page.next and replace(read, after=page.next, position=page.position or read.position)
        elif read.is_archived:
            self._note(f"{source.gap}, and the topic cannot be read, so {source.lack} are missing: {page.failure}")
            source.read = None
        else:
            source.gap = f"node {read.node} {page.failure}"
            if read.after:
                source.lack = f"its lines from {'before' if self._paging['is_backward'] else 'after'} {moment(read.after[0])}"
            source.read = replace(read, is_archived=True, position=None)
            if read.node in self.facts.archived:
                self._note(f"{source.gap}, so its lines come from the topic, which may lack the last ones")

    def _add_unstamped(self, read: Read, page: Page) -> None:
        for task, workload in page.unstamped.items():
            if task not in self._unstamped:
                self._unstamped[task] = UnstampedTask(self._api, workload, task, read.node)

    def _read_unstamped(self, task: UnstampedTask) -> list[Entry]:
        entries = [entry for entry in task.read(will_follow=self._mode != "search") if self._filter.admits_text(entry)]
        for note in task.notes:
            self._note(note)
        return self._select(entries)

    def _note_unstamped(self, entries: list[Entry]) -> list[Entry]:
        for node in sorted({entry.node for entry in entries if not entry.time_us}):
            why = "were captured by an older runner, so they have no time, come first, and may be outside the range"
            self._note(f"some lines of node {node} {why}. `loggos restart` on that node renews its runner")
        return entries


def _distinct(entries: Iterator[Entry]) -> Iterator[Entry]:
    """Yield the entries without placeholders, and without those that come twice in a row."""
    last = None
    for entry in entries:
        if entry.stream and (last is None or entry.offset != last.offset or entry.key != last.key):
            yield entry
        last = entry
