"""Declares the API endpoints that search and erase the output of tasks, and that search the proxies' access log.

Each node stores the output of its own tasks, and returns it in *pages* of entries. A `Read` names the next page of one node.
"""

from __future__ import annotations

from typing import Annotated, Final, TypedDict

import msgspec

from loggos.fleet.logs.entries import Filter, Mode
from loggos.fleet.logs.messages import Pages, Read
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight

# The most reads in one call. Each node that a cluster can have may need two: of its own disk, and of the copy in a topic.
READS_MAX: Final = 512


class SearchLogs(Arguments, frozen=True):
    """Asks for pages of the output of a workload, or of an application, which is named as "APP."."""

    name: str
    filter: Filter = Filter()
    # "search" and "begin" read a range of time, and "follow" continues from the position that "begin" has returned.
    mode: Mode = "search"
    is_backward: bool = False  # whether the newest entries come first
    entries_max: Annotated[int, msgspec.Meta(ge=0)] = 0  # in one page, or 0 for the server's limit
    reads: Annotated[tuple[Read, ...], msgspec.Meta(max_length=READS_MAX)] = ()
    adds_nodes: bool = True  # whether to add the first page of each node that is not in `reads`


class EraseLogs(Arguments, frozen=True):
    """Asks to delete the output of an application, named as "APP.", on all nodes."""

    name: str


class ErasedLogs(TypedDict):
    """The result of erasing an application's output."""

    failed: list[int]  # the nodes that still have it


class RequestOwners(TypedDict):
    """The names for which the caller may search requests: applications as "APP.", and services outside of those."""

    names: list[str]


FLEET_SEARCH_LOGS: Final = Endpoint("fleet.search_logs", FleetRight.LOGS, SearchLogs, Pages)
# Searches the access lines of a service or an application. The filter's `task` is the replica that got the request.
FLEET_SEARCH_REQUESTS: Final = Endpoint("fleet.search_requests", FleetRight.LOGS, SearchLogs, Pages, level=9)
FLEET_REQUEST_OWNERS: Final = Endpoint("fleet.request_owners", FleetRight.LOGS, Arguments, RequestOwners, level=9)
FLEET_ERASE_LOGS: Final = Endpoint("fleet.erase_logs", FleetRight.SUBMIT, EraseLogs, ErasedLogs)
