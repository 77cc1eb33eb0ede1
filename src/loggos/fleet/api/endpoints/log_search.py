"""The endpoints that search and erase logs."""

from __future__ import annotations

from typing import Annotated, Final, TypedDict

import msgspec

from loggos.fleet.logs.entries import Filter, Mode
from loggos.fleet.logs.messages import Pages, Read
from loggos.protocols.api.endpoint import Arguments, Endpoint
from loggos.protocols.api.rights import FleetRight

READS_MAX: Final = 512  # in one call: two for each node that a cluster can have


class SearchLogs(Arguments, frozen=True):
    """Asks for pages of an application, as "APP.", or of a workload. With `adds_nodes`, also of the nodes not in `reads`."""

    name: str
    filter: Filter = Filter()
    mode: Mode = "search"
    is_backward: bool = False
    entries_max: Annotated[int, msgspec.Meta(ge=0)] = 0
    reads: Annotated[tuple[Read, ...], msgspec.Meta(max_length=READS_MAX)] = ()
    adds_nodes: bool = True


class EraseLogs(Arguments, frozen=True):
    """Asks to delete the output of an application, named as "APP.", on all nodes."""

    name: str


class ErasedLogs(TypedDict):
    """The result of erasing an application's output."""

    failed: list[int]  # the nodes that still have it


FLEET_SEARCH_LOGS: Final = Endpoint("fleet.search_logs", FleetRight.LOGS, SearchLogs, Pages, level=7)
FLEET_ERASE_LOGS: Final = Endpoint("fleet.erase_logs", FleetRight.SUBMIT, EraseLogs, ErasedLogs, level=7)
