"""Serves an application's lines of the proxies' access log to the users who may read that application's logs.

The lines of all applications are stored together, as the output of the workload `proxy`. The agent reads that output on the
caller's behalf, and keeps these invariants:

- A line is returned only if it parses as a whole, and its field `service` is the requested name or has its prefix.
- The nodes are asked only for that field. The caller's texts are matched afterwards, so they never meet another owner's line.
- No offset or count of the shared output leaves the agent, since it would measure the other applications' lines. A page's
  position is *sealed*: encrypted with the cluster's key, so that every agent can continue from it, and no client can change it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.base.addresses import join_address
from loggos.base.errors import ConfigError
from loggos.fleet.agent.calls import Routes, allows
from loggos.fleet.api.endpoints.log_search import FLEET_REQUEST_OWNERS, FLEET_SEARCH_REQUESTS, RequestOwners, SearchLogs
from loggos.fleet.api.log_search import LogSearchApi, names_under
from loggos.fleet.controller.plan import ENDED_TASKS_KEPT
from loggos.fleet.logs.entries import NOTICES, Entry, Filter, Key, Page, Position, Query, packed
from loggos.fleet.logs.messages import Pages, Read
from loggos.fleet.managed.names import PROXY, PROXY_VARIABLES
from loggos.fleet.specs.workloads import Kind
from loggos.fleet.state.applications import prefix_of, scope_of
from loggos.fleet.state.table_rows import Task, TaskState
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.access_lines import DROPPED, parse_access_line
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import FleetRight
from loggos.security.sealing import NONCE_BYTES, seal, unseal

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.state.tables import FleetTables

ENTRIES_MAX: Final = 2_000  # of one page, which the agent parses on its event loop
_NAME: Final = re.compile(r"[!-~]{1,200}")  # With a space, a name could make the nodes search other fields.
_NODE_SHIFT: Final = 40  # An entry's `offset` is its number in the search, with its node in the bits above these.
_SECOND_US: Final = 1_000_000


class _Place(msgspec.Struct, frozen=True, array_like=True):
    """Where a search continues in one node's output of the proxy, after it has returned `count` entries from there."""

    after: Key | None = None
    position: Position | None = None
    count: int = 0


class RequestSearchApi:
    """Serves `fleet.search_requests` and `fleet.request_owners`. `keys()` returns the node's sealing keys."""

    def __init__(self, agent: Agent, search: LogSearchApi, keys: Callable[[], Sequence[bytes]]) -> None:
        self._agent = agent
        self._search = search
        self._keys = keys
        self.routes: Routes = route_table(serve(FLEET_SEARCH_REQUESTS, self._requests), serve(FLEET_REQUEST_OWNERS, self._owners))

    async def _owners(self, call: Call, _: Arguments) -> RequestOwners:
        """List the applications whose requests the caller may read, and the further services whose requests it may."""
        machine = self._agent.machine

        def may_read(*names: str) -> bool:
            return all(allows(call.principal, FleetRight.LOGS, name) for name in names)

        applications = [each.name for each in machine.applications]
        whole = [name for name in applications if may_read(prefix_of(name), *names_under(machine, call, name))]
        services = [each.name for each in machine.workloads if machine.spec_of(each).kind is Kind.SERVICE]
        further = [name for name in services if scope_of(name) not in whole and may_read(name)]
        return {"names": [*map(prefix_of, whole), *further]}

    async def _requests(self, call: Call, arguments: SearchLogs) -> Pages:
        """Return pages as `fleet.search_logs` does, of the access lines of an application or of one service."""
        name = arguments.name
        if not _NAME.fullmatch(name):
            raise ApiError(f"{name[:80]!r} is not the name of an application or a service")
        if len({read.node for read in arguments.reads}) < len(arguments.reads):
            raise ApiError(f"invalid arguments for {FLEET_SEARCH_REQUESTS.name}: a node is named twice")
        own = self._search.checked_query(call, arguments)
        facts = self._search.result_without_pages(call, replace(own, task=0, until_us=Filter().until_us))
        # Earlier lines belong to a removed application of the same name, or are older than the application keeps its logs.
        earliest_us = max(facts.created_us, facts.now_us - facts.keep_ms * 1000 if facts.keep_ms else 0)
        is_narrowed = bool(own.texts or own.task)
        query = Query(
            workload=PROXY,
            since_us=max(own.since_us, earliest_us),
            until_us=own.until_us,
            texts=(f" service={name} " if own.workload else f" service={name}", DROPPED),
            is_backward=own.is_backward,
            entries_max=ENTRIES_MAX if is_narrowed else min(own.entries_max or ENTRIES_MAX, ENTRIES_MAX),
        )
        _require_access_log(self._agent.machine)
        places = {read.node: self._opened(name, read) for read in arguments.reads}
        reads = [replace(read, after=places[read.node].after, position=places[read.node].position) for read in arguments.reads]
        found = await self._search.read_pages(call, query, replace(arguments, reads=tuple(reads)))
        asked = {read.node: read for read in arguments.reads}
        pages = tuple(
            (asked.get(read.node, read), self._own_page(name, arguments.filter, read, page, places.get(read.node, _Place())))
            for read, page in found.pages
        )
        return replace(facts, pages=pages, is_finished=found.is_finished)

    def _opened(self, name: str, read: Read) -> _Place:
        """Return the place that a read's sealed position names. Raises ApiError if it is not of this search and node."""
        if read.position is None:
            return _Place()
        try:
            plain = unseal(_purpose(name, read.node), read.position.sealed or b"", self._keys())
            return msgspec.msgpack.decode(plain, type=_Place)
        except (ConfigError, msgspec.DecodeError):
            raise ApiError(f"this is not a position in the requests of {name}: start the search again") from None

    def _own_page(self, name: str, wanted: Filter, read: Read, page: Page, before: _Place) -> Page:
        """Return what the caller may see of a node's page. Only the fields that are named here are copied."""
        if page.failure:
            return Page(failure=page.failure)
        stored = page.entries()
        own = [entry for entry in own_entries(self._agent.machine, name, stored) if wanted.task in (0, entry.task)]
        first = (read.node << _NODE_SHIFT) + before.count
        entries = [replace(entry, offset=offset) for offset, entry in enumerate(filter(wanted.admits_text, own), first)]
        place = msgspec.msgpack.encode(_Place(page.next, page.position or before.position, before.count + len(entries)))
        sealed = seal(_purpose(name, read.node), place, self._keys(), self._agent.env.entropy.token(NONCE_BYTES))
        reports_loss = any(entry.stream == NOTICES or entry.raw.startswith("#") for entry in stored)
        has_gap = reports_loss or page.note or page.unstamped or (page.skipped_bytes and not read.since_us)
        trimmed_us = max(page.trimmed_us, _forgotten_until_us(self._agent.machine, read.node))
        return Page(
            data=packed(entries) if entries else b"",
            next=(page.next[0] // _SECOND_US * _SECOND_US, 0, "stdout", 0) if page.next else None,
            position=Position(sealed=sealed),
            has_more=page.has_more,
            begun_us=page.begun_us,
            trimmed_us=-(-trimmed_us // _SECOND_US) * _SECOND_US,
            note=f"node {read.node} has lost some lines of its access log, so requests may be missing" if has_gap else "",
        )


def own_entries(tables: FleetTables, name: str, stored: Sequence[Entry]) -> list[Entry]:
    """Return the access lines of a service, or of an application that is named by its prefix, among the proxy's output.

    Each entry's `workload` becomes the line's service, and its `task` the replica that got the request, or 0 if that is unknown.
    """
    replicas: dict[str, dict[str, list[Task]]] = {}  # by service
    entries = []
    for entry in stored:
        line = parse_access_line(entry.raw) if entry.stream == "stdout" else None
        if line is None or not (line.service.startswith(name) if name.endswith(".") else line.service == name):
            continue
        if line.service not in replicas:
            replicas[line.service] = _tasks_by_address(tables, line.service)
        # A later task may have been given the same port.
        earlier = (task.id for task in replicas[line.service].get(line.replica, ()) if _existed(task, entry))
        entries.append(replace(entry, workload=line.service, task=max(earlier, default=0), release=0))
    return entries


def _existed(task: Task, entry: Entry) -> bool:
    return (task.started_wall_ms or task.created_wall_ms) * 1000 <= entry.time_us


def _tasks_by_address(tables: FleetTables, service: str) -> dict[str, list[Task]]:
    """Return a service's tasks, also those that have ended, by the address at which the proxy reaches them."""
    found: dict[str, list[Task]] = {}
    for task in tables.tasks_of(service):
        node = tables.nodes.get(task.node)
        if node is not None and task.port:
            found.setdefault(join_address(node.offer.host, task.port), []).append(task)
    return found


def _forgotten_until_us(tables: FleetTables, node: int) -> int:
    """Return the time before which a node may have run proxies that the tables no longer list, or 0. No search finds those."""
    tasks = tables.tasks_of(PROXY)
    if sum(task.state is TaskState.ENDED for task in tasks) < ENDED_TASKS_KEPT:
        return 0
    return min((task.created_wall_ms for task in tasks if task.node == node), default=0) * 1000


def _require_access_log(tables: FleetTables) -> None:
    """Raise ApiError if the proxy logs no requests, because an empty result would suggest that there were none."""
    proxy = tables.workloads.get(PROXY)
    if proxy is None:
        raise ApiError("the cluster runs no proxy, so it logs no requests: give a service a `route`", 409)
    if (PROXY_VARIABLES["access_log"], "false") in tables.spec_of(proxy).environment:
        raise ApiError("the proxy logs no requests: ask an administrator to remove `access_log = false` from [proxy]", 409)


def _purpose(name: str, node: int) -> str:
    """Return the name under which a position is sealed. No secret has a space in its name, so none can be opened as one."""
    return f"requests of {name} on node {node}"
