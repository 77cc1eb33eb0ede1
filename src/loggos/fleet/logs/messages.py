"""What a client and an agent exchange during a search. The client merges the nodes' pages, so any agent can serve each call."""

from __future__ import annotations

import msgspec

from loggos.fleet.logs.entries import NEVER_US, Key, Page, Position


class Read(msgspec.Struct, frozen=True, omit_defaults=True):
    """Names the next page of one node. The times narrow those of the filter."""

    node: int
    after: Key | None = None
    position: Position | None = None
    is_archived: bool = False  # it comes from the application's topic
    since_us: int = 0
    until_us: int = NEVER_US


class Cursor(msgspec.Struct, frozen=True):
    """From where a search is followed. A node that has no read is followed from `began_us`."""

    reads: tuple[Read, ...] = ()
    began_us: int = 0


class Pages(msgspec.Struct, frozen=True):
    """The pages that were asked for, in that order, and then those of further nodes."""

    pages: tuple[tuple[Read, Page], ...]
    now_us: int
    is_current: bool
    is_finished: bool  # no task could write any more when they were read
    is_known: bool = True  # False for a workload of which the cluster has no trace, although its nodes may
    keep_ms: int = 0  # of an application
    created_us: int = 0
    restored_us: int = 0  # when an application came from a backup
    archived: tuple[int, ...] = ()  # the nodes of which the topic has entries; only the first call of a search has this
