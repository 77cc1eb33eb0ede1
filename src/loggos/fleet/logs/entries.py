"""The entries of a log, the queries for them, and the pages in which they travel."""

from __future__ import annotations

import zlib
from collections.abc import Collection, Sequence
from typing import Annotated, Final, Literal, Protocol

import msgspec

from loggos.fleet.runner import log_text
from loggos.fleet.runner.log_text import contains, readable

NOTICES: Final = log_text.NOTICES
NEVER_US: Final = log_text.NEVER_US
TEXTS_MAX: Final = 16
TEXT_CHARS_MAX: Final = 1_000

Key = tuple[int, int, str, int]  # the time, task, stream and offset of an entry, by which entries are ordered
# How a log is read:
# - "search" reads by time, up to the present.
# - "begin" does too, but leaves the entries that may still grow to a later "follow".
# - "follow" continues from a Position.
# - "ship" is like "follow", but also waits to see whether the last line introduces a traceback.
Mode = Literal["search", "begin", "follow", "ship"]
Texts = Annotated[tuple[Annotated[str, msgspec.Meta(max_length=TEXT_CHARS_MAX)], ...], msgspec.Meta(max_length=TEXTS_MAX)]


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One line of a task's output, or all lines of a traceback. `task`, `stream` and `offset` identify it."""

    time_us: int  # by its node's clock, when its first byte was captured; 0 if an older shim has captured it
    task: int
    stream: str  # "stdout", "stderr" or NOTICES
    offset: int
    node: int
    workload: str
    release: int  # that started the task, or 0 if there is none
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
    task: int = 0

    def admits_text(self, entry: Entry) -> bool:
        """Return whether an entry has one of the texts. A notice always passes, since the dropped lines may have had one."""
        return not self.texts or entry.stream == NOTICES or contains(entry.raw, self.texts, self.ignores_case)


class Query(Filter, frozen=True, kw_only=True):
    """A filter for one page of the entries of an application, of one `workload` of it, or of a workload without one."""

    application: str = ""
    first_task: int = 0  # earlier tasks belonged to a removed application of the same name
    workload: str = ""
    is_backward: bool = False  # the newest entry comes first
    after: Key | None = None  # the page begins beyond this key, in its direction
    entries_max: int = 0  # that the caller needs of the page, or 0 if it needs all

    def admits(self, entry: Entry) -> bool:
        """Return whether an entry of the application belongs to this page or a later one."""
        if self.after is not None:
            is_beyond = entry.key < self.after if self.is_backward else entry.key > self.after
            if not is_beyond:
                return False
        is_source = entry.task >= self.first_task and self.task in (0, entry.task) and self.workload in ("", entry.workload)
        return is_source and self.since_us <= entry.time_us < self.until_us and self.admits_text(entry)


class Position(msgspec.Struct, frozen=True):
    """How far one node's logs have been read, whatever its clock did. The default is their beginning."""

    serial: int = 0  # of the last task that is known; the node numbers its tasks in the order of their starts
    offsets: dict[int, tuple[int, int, int]] = {}  # of stdout, stderr and NOTICES, for the known tasks that may have more


class Page(msgspec.Struct, frozen=True):
    """Entries of one node. They are compressed, so that agents pass them on without decoding them."""

    data: bytes = b""
    next: Key | None = None  # `after` for the following page, if there may be one
    position: Position | None = None  # after these entries, or where a search by time ends
    has_more: bool = False  # from `position`, at once
    is_settling: bool = False  # an entry is held back for a moment, because a traceback may continue it
    skipped_bytes: int = 0  # were deleted before they could be read from the position
    begun_us: int = 0  # when the node's disk was first used
    trimmed_us: int = 0  # earlier entries may have been deleted for lack of space
    unstamped: dict[int, str] = {}  # the tasks that only the route `fleet.logs` can read, with their workloads
    absent: tuple[int, ...] = ()  # the tasks that the cluster has placed on the node, and of which it has nothing
    note: str = ""  # what may be missing
    failure: str = ""  # why there are no entries

    def entries(self) -> list[Entry]:
        """Return the entries."""
        return msgspec.json.decode(zlib.decompress(self.data), type=list[Entry]) if self.data else []


def packed(entries: Sequence[Entry]) -> bytes:
    """Return the `data` of a page."""
    return zlib.compress(msgspec.json.encode(entries), 1)


class LogArchive(Protocol):
    """A copy of applications' logs away from their nodes. Its methods raise LoggosError or OSError if it cannot be read."""

    async def nodes(self, query: Query) -> Collection[int]:
        """Return the nodes of which it may have entries for the query, including those that have been removed."""
        ...

    async def read(self, query: Query, node: int) -> Page:
        """Return the next entries of a node that the query admits, in the order of their keys, or a `failure`."""
        ...
