"""The messages that a client and a node's agent process exchange during a search of an application's logs.

Each node stores the output of its own tasks, and returns it in *pages*. The client sends one `Read` for each page that it needs,
and merges the pages itself, so any agent can serve each call. An application may also copy its log to a Kafka topic, its
*archive*. To *follow* a search is to keep reading entries as they are written. Times are Unix times in microseconds.
"""

from __future__ import annotations

import msgspec

from loggos.fleet.logs.entries import NEVER_US, Key, Page, Position


class Read(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks for the next page of one node. `since_us` and `until_us` narrow the time range of the search for this page."""

    node: int
    after: Key | None = None  # in a search by time: the key of the entry beyond which the page begins
    # the offsets in the node's files from which following continues, or at which a search by time ends
    position: Position | None = None
    is_archived: bool = False  # The page is read from the archive, and not from the node's disk.
    since_us: int = 0
    until_us: int = NEVER_US


class Cursor(msgspec.Struct, frozen=True):
    """The place from which a search is followed. A node that has no item in `reads` is followed from the time `began_us`."""

    reads: tuple[Read, ...] = ()
    began_us: int = 0


class Pages(msgspec.Struct, frozen=True):
    """An agent's reply: the requested pages in their order, then the first pages of any nodes that the client did not name."""

    pages: tuple[tuple[Read, Page], ...]
    now_us: int  # the agent's clock
    is_current: bool  # False if the agent's copy of the cluster's state may be outdated
    is_finished: bool  # No task could write any more when the pages were read, so there is nothing to follow.
    # False if the cluster's state has no record of the requested workload. Nodes may still have its output.
    is_known: bool = True
    keep_ms: int = 0  # for how long the application's entries are kept, or 0 if the search is not of an application
    created_us: int = 0  # when the application, or else the first task, was created; no entry is older
    restored_us: int = 0  # when the application was restored from a backup, which holds no logs, or 0
    archived: tuple[int, ...] = ()  # the nodes whose entries are in the archive; only the first reply of a search has this
