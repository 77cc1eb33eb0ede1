"""Nodes' stores without processes, and a client that reads them as agents would."""

from __future__ import annotations

import json
from pathlib import Path

import msgspec
from msgspec.structs import asdict, replace

from loggos.deployment.workloads.log_search import LogSearch
from loggos.fleet.api.views import LogCursor, Logs, Output
from loggos.fleet.logs.entries import Filter, Page, Query, packed
from loggos.fleet.logs.messages import Pages, Read
from loggos.fleet.runner.interface import LogSource
from loggos.fleet.runner.kernel import now_ms
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.log_pages import PageReader
from loggos.fleet.runner.log_store import LogStore
from loggos.fleet.runner.logs import LogWriter

WEEK_MS = 7 * 24 * 3_600_000
T0 = 1_700_000_000_000_000
SHOP = Query(application="shop")


class Node:
    def __init__(self, folder: Path, number: int = 1, bytes_max: int = 0) -> None:
        self.number = number
        self.layout = Layout(folder / str(number))
        self.layout.create()
        self.store = LogStore(self.layout, bytes_max)

    def start(self, task: int, application: str = "shop", keep_ms: int = WEEK_MS, size_bytes: int = 1 << 30) -> LogWriter:
        self.store.open(task, LogSource(application, f"{application}.web", 1, keep_ms, size_bytes))
        return self.writer(task, "stdout")

    def writer(self, task: int, stream: str) -> LogWriter:
        return LogWriter(self.layout.output(task), stream, keeps_all=True)

    def settle(self) -> None:
        while 0 < self.store.due_ms <= now_ms():
            self.store.advance()

    def page(self, query: Query = SHOP, mode: str = "search", position: object = None) -> Page:
        request = {"query": query, "mode": mode, "position": position, "node": self.number, "known": {}}
        answer = PageReader(self.store, json.loads(msgspec.json.encode(request))).read()
        return msgspec.json.decode(json.dumps(answer), type=Page)


class Fleet:
    """Stands for a FleetClient. `archive` has the entries of a topic, and the nodes in `down` do not respond."""

    def __init__(self, *nodes: Node) -> None:
        self.nodes = {node.number: node for node in nodes}
        self.down: set[int] = set()
        self.archive: list = []
        self.archive_reads = 0
        self.restored_us = 0
        self.raw: dict[int, bytes] = {}  # the standard output of the ended tasks of an older runner

    def search(self, *, will_follow: bool = False, **wanted: object) -> LogSearch:
        return LogSearch(self, "shop.", Filter(**wanted), will_follow=will_follow)

    def send(self, request, **_):
        arguments = asdict(request.arguments)
        del arguments["name"]
        result = self._search(**arguments) if request.endpoint.name == "fleet.search_logs" else self._raw(arguments["task"])
        return request.read_reply(json.loads(msgspec.json.encode(result)))

    def _raw(self, task):
        return Logs((Output(task, 0, "stdout", self.raw[task], 0, 0),), LogCursor(), True, False, True)

    def _search(self, filter, mode, reads, adds_nodes, **paging):
        query = replace(SHOP, **asdict(filter), **paging)
        reads = [*reads, *(Read(node) for node in self.nodes if adds_nodes and node not in {read.node for read in reads})]
        pages = tuple((read, self._page(query, mode, read)) for read in reads)
        archived = tuple({entry.node for entry in self.archive})
        return Pages(pages, T0, True, False, archived=archived, restored_us=self.restored_us)

    def _page(self, query: Query, mode: str, read: Read) -> Page:
        query = replace(query, after=read.after, until_us=min(query.until_us, read.until_us))
        if read.is_archived:
            self.archive_reads += 1
            entries = [entry for entry in self.archive if entry.node == read.node and query.admits(entry)]
            return Page(packed(sorted(entries, key=lambda entry: entry.key, reverse=query.is_backward)))
        if read.node in self.down:
            return Page(failure="does not respond")
        return replace(self.nodes[read.node].page(query, mode, read.position), unstamped=dict.fromkeys(self.raw, "shop.web"))
