"""The entries of an application's log, the queries for them, and the pages in which nodes return them.

Each node stores the output of its own tasks, which a supervising process, the *shim*, captures. A client requests one `Page` at a
time from each node's *agent* process, and merges the pages by the entries' keys.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Sequence
from typing import Annotated, Final, Literal, Protocol

import msgspec

from loggos.fleet.runner import log_text
from loggos.fleet.runner.log_text import contains, readable

NOTICES: Final = log_text.NOTICES  # the name of a third stream, in which the shim reports dropped lines
NEVER_US: Final = log_text.NEVER_US  # a time that is later than any entry
TEXTS_MAX: Final = 16  # the most search texts in one filter
TEXT_CHARS_MAX: Final = 1_000

Key = tuple[int, int, str, int]  # the time, task, stream and offset of an entry, by which entries are ordered
# How a log is read:
# - "search" reads by time, up to the present.
# - "begin" does too, but leaves the entries that may still grow to a later "follow".
# - "follow" continues from a Position.
# - "ship" copies entries to a Kafka topic. It is like "follow", but waits to see whether the last line starts a traceback.
Mode = Literal["search", "begin", "follow", "ship"]
Texts = Annotated[tuple[Annotated[str, msgspec.Meta(max_length=TEXT_CHARS_MAX)], ...], msgspec.Meta(max_length=TEXTS_MAX)]


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One line of a task's output, or all lines of a traceback. `task`, `stream` and `offset` identify it."""

    time_us: int  # when the first byte was captured, by the node's clock; 0 if the shim was too old to record times
    task: int
    stream: str  # "stdout", "stderr" or NOTICES
    offset: int  # the position of the entry's first byte in its stream
    node: int
    workload: str
    release: int  # the number of the application's deployment that started the task, or 0 if there is none
    raw: str  # without the last newline; bytes that are not UTF-8 are written as \xff

    @property
    def key(self) -> Key:
        """Its place in the order of all entries."""
        return self.time_us, self.task, self.stream, self.offset

    @property
    def text(self) -> str:
        """Its lines as people see them."""
        return readable(self.raw)

    @property
    def dropped(self) -> int:
        """The number of lost lines that this entry reports, if it is a notice that begins with such a number."""
        count = self.raw.partition(" ")[0].replace(",", "") if self.stream == NOTICES else ""
        return int(count) if count.isdecimal() else 0


class Filter(msgspec.Struct, frozen=True, kw_only=True):
    """What a user asks for: the entries from `since_us` and before `until_us` that contain any of `texts`."""

    since_us: int = 0
    until_us: int = NEVER_US
    texts: Texts = ()
    ignores_case: bool = False
    task: int = 0  # the only task to read, or 0 for all

    def admits_text(self, entry: Entry) -> bool:
        """Return whether an entry has one of the texts. A notice always passes, since the dropped lines may have had one."""
        return not self.texts or entry.stream == NOTICES or contains(entry.raw, self.texts, self.ignores_case)


class Query(Filter, frozen=True, kw_only=True):
    """Asks for one page of the entries that pass a filter.

    The entries are those of an `application`, of one `workload` in it, or of a `workload` that belongs to no application.
    """

    application: str = ""
    first_task: int = 0  # Tasks with lower ids belonged to a removed application of the same name.
    workload: str = ""
    is_backward: bool = False  # the newest entry comes first
    after: Key | None = None  # the page begins beyond this key, in its direction
    entries_max: int = 0  # the most entries that the caller needs, or 0 for a full page

    def admits(self, entry: Entry) -> bool:
        """Return whether an entry of the application belongs to this page or a later one."""
        if self.after is not None:
            is_beyond = entry.key < self.after if self.is_backward else entry.key > self.after
            if not is_beyond:
                return False
        is_source = entry.task >= self.first_task and self.task in (0, entry.task) and self.workload in ("", entry.workload)
        return is_source and self.since_us <= entry.time_us < self.until_us and self.admits_text(entry)


class Position(msgspec.Struct, frozen=True):
    """How far one node's logs have been read. It uses offsets, so no change of the clock affects it. The default is the start."""

    # The node numbers its tasks in the order of their starts. This is the number of the last task whose reading has begun.
    serial: int = 0
    # By task id: the offsets that were reached in stdout, stderr and NOTICES. A task that has ended and was read in full is left
    # out.
    offsets: dict[int, tuple[int, int, int]] = {}
    # In a search of requests, this replaces the other fields. Only agents can read it (api/request_search.py).
    sealed: bytes | msgspec.UnsetType = msgspec.UNSET


class Page(msgspec.Struct, frozen=True):
    """Entries of one node. They are compressed, so that agents pass them on without decoding them."""

    data: bytes = b""
    next: Key | None = None  # the query's `after` for the following page, or None if this page is the last
    # where to continue after these entries; in a search by time, the position at which the search ends
    position: Position | None = None
    has_more: bool = False  # Further entries can be read from `position` without waiting.
    is_settling: bool = False  # an entry is held back for a moment, because a traceback may continue it
    skipped_bytes: int = 0  # how much output after the requested position was deleted before it could be read
    begun_us: int = 0  # when the node's disk was first used
    trimmed_us: int = 0  # earlier entries may have been deleted for lack of space
    # The workload of each task whose output was stored without times. Only the endpoint `fleet.logs` can read such output.
    unstamped: dict[int, str] = {}
    absent: tuple[int, ...] = ()  # the tasks that the cluster has placed on the node, but of which the node has no output
    note: str = ""  # a remark for the user about entries that may be missing
    failure: str = ""  # why the page could not be read, or ""

    def entries(self) -> list[Entry]:
        """Return the entries."""
        return msgspec.json.decode(zlib.decompress(self.data), type=list[Entry]) if self.data else []


def packed(entries: Sequence[Entry]) -> bytes:
    """Return entries as the `data` of a page: JSON, compressed at zlib's fastest level."""
    return zlib.compress(msgspec.json.encode(entries), 1)


class LogArchive(Protocol):
    """A copy of applications' logs away from their nodes. Its methods raise LoggosError or OSError if it cannot be read."""

    async def nodes(self, query: Query) -> Collection[int]:
        """Return the nodes whose entries the archive may have for the query, including nodes that have left the cluster."""
        ...

    async def read(self, query: Query, node: int) -> Page:
        """Return the next entries of a node that the query admits, in the order of their keys, or a `failure`."""
        ...
