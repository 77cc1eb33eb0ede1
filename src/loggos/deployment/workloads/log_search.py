"""Searches logs for the command line and the console. It merges the entries of all nodes by time, and notes what is missing.

An *entry* is a line, or all lines of a traceback. Each node stores the entries of its own tasks, and returns them in *pages*. A
`Read` names the next page of one node, and one call can ask for several. An application's entries are also copied to a topic,
which stands in for a node that is down or has deleted them. An entry that both have is recognised by its key, and shown once.

The calls go to an agent. An older runner writes *unstamped* output, which has no times. Such output is read task by task, and is
not part of the merge.
"""

from __future__ import annotations

import heapq
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.base.durations import duration
from loggos.deployment.workloads.unstamped_logs import UnstampedTask
from loggos.fleet.api.endpoints.log_search import FLEET_SEARCH_LOGS, FLEET_SEARCH_REQUESTS
from loggos.fleet.logs.entries import NOTICES, Entry, Filter, Mode, Page
from loggos.fleet.logs.messages import Cursor, Pages, Read

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

POLL_S: Final = 0.5  # between two reads while following
# A search that is under way retries for this long if no agent responds, which is longer than a node's restart takes.
OUTAGE_S: Final = 30.0
_EXPIRY_MARGIN_US: Final = 60_000_000  # a search may begin this long before the oldest kept line without a note
# The key of an entry, which identifies it and gives the order of the merge.
_KEY: Final = attrgetter("time_us", "task", "stream", "offset")

Select = Callable[[list[Entry]], list[Entry]]


@dataclass(slots=True)
class _Source:
    """The pages of one node, or of the part of the topic that stands in for it."""

    read: Read | None  # of the next page, or None after the last
    gap: str = ""  # why the topic is read, as the start of a sentence
    lack: str = "its lines"  # what is missing if the topic does not have it either, for a note
    is_awaited: bool = True  # False while the merge has not reached its time, so that it need not be read yet
    pages: deque[list[Entry]] = field(default_factory=deque)  # received, but not yet merged


def moment(time_us: int) -> str:
    """Return a time in this machine's zone, as `--since` reads it."""
    return datetime.fromtimestamp(time_us // 1_000_000).astimezone().isoformat(" ")


class LogSearch:
    """One search of an application, named as "APP.", or of a workload. Its methods raise what `FleetClient.send` raises.

    `select` filters each page further. Set `will_follow` if `follow` or `poll` will be called afterwards, as in `tail -f`.
    The first read then leaves out the entries that may still grow, such as a traceback that is being written.
    With `of_requests`, the entries are the lines of the proxies' access log for that name, and not its own output.
    `before_waiting` is called before further pages are fetched, so that the caller can show what it has got so far.
    """

    def __init__(
        self, api: FleetClient, name: str, wanted: Filter, *, select: Select = list, will_follow: bool = False,
        of_requests: bool = False, before_waiting: Callable[[], object] = lambda: None,
    ) -> None:  # fmt: skip
        self._api = api
        self._endpoint = FLEET_SEARCH_REQUESTS if of_requests else FLEET_SEARCH_LOGS
        self._name = name
        self._filter = wanted
        self._select = select
        self._before_waiting = before_waiting
        self._mode: Mode = "begin" if will_follow else "search"
        self._is_backward = False
        self._entries_max = 0  # of one page, or 0 for as many as the agent sends
        self._sources: list[_Source] = []
        self._following: dict[int, Read] = {}  # by node: where `poll` continues
        self._began_us = 0
        self._unstamped: dict[int, UnstampedTask] = {}  # by the task's id
        # The first reply, or the reply to the last poll. Besides pages, it has the cluster's time, how long logs are kept
        # (`keep_ms`), and the nodes whose entries are in the topic (`archived`).
        self.facts = Pages(pages=(), now_us=0, is_current=True, is_finished=False)
        self.notes: list[str] = []  # what is missing, and why
        self.is_cut = False  # whether `last` has left out earlier lines

    def entries(self) -> Iterator[Entry]:
        """Yield all entries that exist at the call, oldest first. Those without a time come before the others."""
        merged = self._merged(is_backward=False)
        for task in self._unstamped.values():
            yield from self._note_unstamped(self._read_unstamped(task))
        yield from merged

    def last(self, count: int) -> list[Entry]:
        """Return the entries that hold the last `count` lines, oldest first.

        Unstamped output cannot be ordered by time, so each of its streams adds up to `count` lines of its own. The unstamped
        output of a task that has ended is left out if there are enough lines without it.
        """
        is_filtered = bool(self._filter.texts) or self._select is not list
        self._entries_max = 0 if is_filtered else count + 1  # One more entry shows whether the result is cut.
        newest_first = self._take(self._merged(is_backward=True), count)
        for task in reversed(self._unstamped.values()):
            entries = self._read_unstamped(task)
            if task.has_ended and sum(map(_line_count, newest_first)) >= count:
                if entries:
                    self.is_cut = True
                continue
            for stream in ("stderr", "stdout"):
                newest_first += self._take((entry for entry in reversed(entries) if entry.stream == stream), count)
        return self._note_unstamped(newest_first[::-1])

    def _take(self, entries: Iterator[Entry], count: int) -> list[Entry]:
        """Return the first entries, until they have `count` lines. Loggos's own notices about dropped lines do not count."""
        taken: list[Entry] = []
        for entry in entries:
            if count <= 0:
                self.is_cut = True
                break
            taken.append(entry)
            if entry.stream != NOTICES:
                count -= _line_count(entry)
        return taken

    @property
    def cursor(self) -> Cursor:
        """The position that has been reached on each node, to be passed to `poll`. It requires `will_follow`."""
        return Cursor(tuple(self._following.values()), self._began_us)

    def poll(self, cursor: Cursor) -> list[Entry]:
        """Return the stamped entries that follow the cursor of this search or an equal one, without waiting for any."""
        self._following = {read.node: read for read in cursor.reads}
        self._began_us = cursor.began_us
        self._is_backward = False
        self._entries_max = 0
        self._mode = "follow"
        wanted = replace(self._filter, since_us=0)  # Positions say what is new, even if a clock steps back.
        self.facts = self._call(cursor.reads, wanted, adds_nodes=True)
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
        """Record where the next poll continues on a node, given the page that this poll's `read` has returned."""
        self._add_unstamped(read, page)
        self._note(page.note)
        if page.failure:
            self._note(f"node {read.node} {page.failure}, so its lines cannot be read at the moment")
        elif page.position is not None:
            if read.position is None:  # This node is new to the search, so it has earlier lines to skip.
                since_us = self._began_us
            # The node has not caught up yet, so the earlier lines must still be skipped.
            elif page.has_more:
                since_us = read.since_us
            else:
                since_us = 0
            self._following[read.node] = Read(read.node, position=page.position, since_us=since_us)
        if page.skipped_bytes and not read.since_us:
            self._note(f"node {read.node} deleted {page.skipped_bytes:,} bytes of output before they were read")

    def _call(self, reads: Sequence[Read], wanted: Filter, *, adds_nodes: bool) -> Pages:
        """Ask for the pages that `reads` name. With `adds_nodes`, also ask for the first page of every other node."""
        request = self._endpoint(
            name=self._name,
            filter=wanted,
            mode=self._mode,
            is_backward=self._is_backward,
            entries_max=self._entries_max,
            reads=tuple(reads),
            adds_nodes=adds_nodes,
        )
        has_had_reply = self.facts.now_us != 0  # Only a search that is under way waits out an outage.
        return self._api.send(request, retry_s=OUTAGE_S if has_had_reply else 0)

    def _note(self, note: str) -> None:
        if note and note not in self.notes:
            self.notes.append(note)

    def _merged(self, *, is_backward: bool) -> Iterator[Entry]:
        """Ask all nodes for their first pages, and return the merge."""
        self._is_backward = is_backward
        self.facts = self._call([], self._filter, adds_nodes=True)
        self._began_us = self.facts.now_us
        expired_us = self.facts.now_us - self.facts.keep_ms * 1000 if self.facts.keep_ms else 0
        self._note_lost_times(expired_us)
        wanted_us = max(self._filter.since_us, self.facts.created_us, expired_us)  # no earlier entry is expected
        for read, page in self.facts.pages:
            self._add_node(read, page)
            self._add_topic_before(read.node, page, wanted_us)
        return _distinct(heapq.merge(*map(self._entries_of, self._sources), key=_KEY, reverse=is_backward))

    def _note_lost_times(self, expired_us: int) -> None:
        """Note if the search reaches back beyond the time for which logs are kept, or beyond a restore of the cluster."""
        facts = self.facts
        begins_too_early = 0 < self._filter.since_us < expired_us - _EXPIRY_MARGIN_US
        if begins_too_early and facts.created_us < expired_us:
            self._note(f"logs are kept for {duration(facts.keep_ms)}, so those before {moment(expired_us)} are gone")
        if facts.restored_us > max(self._filter.since_us, expired_us):
            restored = f"the cluster was restored at {moment(facts.restored_us)} from a backup, which holds no logs"
            self._note(f"{restored}, so earlier lines are missing unless a node has kept them on its disk")

    def _add_node(self, read: Read, first_page: Page) -> None:
        """Add a node as a source of the merge, and record the position from which a later poll continues on it."""
        source = _Source(read)
        self._sources.append(source)
        self._receive(source, read, first_page)
        self._add_unstamped(read, first_page)
        if first_page.position is not None:
            self._following[read.node] = Read(read.node, position=first_page.position)

    def _add_topic_before(self, node: int, first_page: Page, wanted_us: int) -> None:
        """If a node's own entries do not reach back to `wanted_us`, add the topic as the source of the earlier ones."""
        # The node has all of its entries since its disk was first used (`begun_us`), or since it last deleted some for lack of
        # space (`trimmed_us`).
        complete_us = max(first_page.begun_us, first_page.trimmed_us)
        if complete_us <= wanted_us:
            return
        why = "has deleted older lines for lack of space" if complete_us > first_page.begun_us else "was added or replaced"
        older = Read(node, is_archived=True, until_us=min(complete_us, self._filter.until_us))
        rounded_up_us = complete_us + 999_999  # `moment` drops the fraction of a second
        lack = f"any of its lines from before {moment(rounded_up_us)}"
        self._sources.append(_Source(older, gap=f"node {node} {why}", lack=lack, is_awaited=not self._is_backward))

    def _entries_of(self, source: _Source) -> Iterator[Entry]:
        """Yield the entries of one source, and fetch its pages as they are needed."""
        # A backward search may end before it needs the topic's older entries. A placeholder with the source's latest time holds
        # its place in the merge, and the source is read only once the merge has passed the placeholder.
        if source.read is not None and not source.is_awaited:
            yield Entry(time_us=source.read.until_us, task=0, stream="", offset=0, node=0, workload="", release=0, raw="")
            source.is_awaited = True
        while source.pages or source.read is not None:
            if source.pages:
                yield from source.pages.popleft()
            elif source.read is not None and not self._can_serve(source.read):
                self._note(f"{source.gap}, so {source.lack} are missing")
                source.read = None
            else:
                self._fetch()

    def _can_serve(self, read: Read) -> bool:
        """Return False for a read of the topic if the topic has no entries of that node."""
        return not read.is_archived or read.node in self.facts.archived

    def _fetch(self) -> None:
        """Read the next page of every source that has none in stock, so that the nodes work in parallel."""
        due: list[tuple[_Source, Read]] = []
        for source in self._sources:
            needs_page = source.is_awaited and not source.pages
            if needs_page and source.read is not None and self._can_serve(source.read):
                due.append((source, source.read))
        self._before_waiting()
        reply = self._call([read for _, read in due], self._filter, adds_nodes=False)
        for (source, read), (_, page) in zip(due, reply.pages, strict=True):
            self._receive(source, read, page)

    def _receive(self, source: _Source, read: Read, page: Page) -> None:
        """Store a source's page, and set its next read. If a node has failed, the source continues with the topic."""
        self._note(page.note)
        if not page.failure:
            source.pages.append(self._select(page.entries()))
            source.read = replace(read, after=page.next, position=page.position or read.position) if page.next else None
        elif read.is_archived:
            self._note(f"{source.gap}, and the topic cannot be read, so {source.lack} are missing: {page.failure}")
            source.read = None
        else:
            source.gap = f"node {read.node} {page.failure}"
            if read.after:
                reached_us, *_ = read.after
                direction = "before" if self._is_backward else "after"
                source.lack = f"its lines from {direction} {moment(reached_us)}"
            source.read = replace(read, is_archived=True, position=None)
            if read.node in self.facts.archived:
                self._note(f"{source.gap}, so its lines come from the topic, which may lack the last ones")

    def _add_unstamped(self, read: Read, page: Page) -> None:
        """Create a reader for each task that the page lists as having unstamped output."""
        for task, workload in page.unstamped.items():
            if task not in self._unstamped:
                self._unstamped[task] = UnstampedTask(self._api, workload, task, read.node)

    def _read_unstamped(self, task: UnstampedTask) -> list[Entry]:
        """Return a task's unread entries that pass the text filters, and take over its notes."""
        entries = [entry for entry in task.read(will_follow=self._mode != "search") if self._filter.admits_text(entry)]
        for note in task.notes:
            self._note(note)
        return self._select(entries)

    def _note_unstamped(self, entries: list[Entry]) -> list[Entry]:
        """Add a note for each node of which some `entries` have no time, and return the entries unchanged."""
        for node in sorted({entry.node for entry in entries if not entry.time_us}):
            why = "were captured by an older runner, so they have no time, come first, and may be outside the range"
            self._note(f"some lines of node {node} {why}. `loggos restart` on that node renews its runner")
        return entries


def _line_count(entry: Entry) -> int:
    return entry.raw.count("\n") + 1


def _distinct(entries: Iterator[Entry]) -> Iterator[Entry]:
    """Yield the entries without placeholders, and without those that come twice in a row."""
    last = None
    for entry in entries:
        # The offsets are compared first, because building the keys is slower.
        is_repeated = last is not None and entry.offset == last.offset and entry.key == last.key
        if entry.stream and not is_repeated:  # a placeholder has no stream
            yield entry
        last = entry
