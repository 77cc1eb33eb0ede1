"""Fills a cluster with `--size` znodes, and a proportional number of sessions and lock waiters, while it is measured.

This module starts and stops the `population_worker` subprocess, and adds its statistics to the report.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import IO, Any, Final

from loggos.bench.clusters import Cluster
from loggos.bench.population_worker import ZNODES_PER_PARENT, PopulationSpec
from loggos.bench.report import BenchReport, Table
from loggos.bench.worker import LoadError, Worker

ZNODES_PER_SESSION: Final = 100
ZNODES_PER_WAITER: Final = 2000
POLL_S: Final = 0.5  # the interval between checks for a leader change
TITLE: Final = "Creation of the znodes and sessions"
COLUMNS: Final = ("system", "znodes", "creates/s", "leader changes", "sessions", "opened/s", "expired")


def title_suffix(size: int) -> str:
    """Return text such as ", with 1,000 znodes" to append to a benchmark report's title, or "" if `size` is 0."""
    return f", with {size:,} znodes" if size else ""


@contextmanager
def populated(cluster: Cluster, size: int, children: int = ZNODES_PER_PARENT) -> Iterator[dict[str, Any]]:
    """Create `size` znodes, `children` per parent, and keep one session per 100 znodes open during the `with` block.

    The yielded dict has the creation times and the numbers of reconnects and leader changes. The number of expired sessions is
    added after the block. Raises LoadError if the creation fails.
    """
    sessions = size // ZNODES_PER_SESSION
    waiters = size // ZNODES_PER_WAITER
    spec = PopulationSpec(addresses=cluster.addresses, znodes=size, children=children, sessions=sessions, waiters=waiters)
    worker = Worker("loggos.bench.population_worker", spec)
    creation: dict[str, Any] = {}
    try:
        changes = count_leader_changes(cluster.current_leader, worker.stdout)
        creation |= worker.receive() or {"event": "failed", "why": "the worker exited"}
        if creation["event"] != "made":
            raise LoadError(f"{cluster.label} failed to create {size:,} znodes: {creation['why']}")
        creation["leader_changes"] = changes
        yield creation
    finally:
        creation |= worker.finish()


def count_leader_changes(current_leader: Callable[[], int], pipe: IO[bytes], interval_s: float = POLL_S) -> int:
    """Count the leader changes that polling observes until `pipe` becomes readable."""
    changes = 0
    before = current_leader()
    while not select.select([pipe], [], [], interval_s)[0]:
        now = current_leader()
        changes += bool(before and now and now != before)
        before = now or before
    return changes


@contextmanager
def all_populated(
    clusters: Iterable[Cluster], size: int, report: BenchReport, progress: Callable[[str], None], title: str = TITLE
) -> Iterator[None]:
    """Fill each cluster with `size` znodes and keep its sessions open during the `with` block.

    Afterwards, a table of the creation rates is added to the report. Nothing is created if `size` is 0.
    """
    creations: list[tuple[Cluster, dict[str, Any]]] = []
    with ExitStack() as stack:
        for cluster in clusters if size else ():
            creation = stack.enter_context(populated(cluster, size))
            creations.append((cluster, creation))
            progress(progress_line(cluster, creation))
        yield
    fill_report(report, creations, title)


def progress_line(cluster: Cluster, creation: dict[str, Any]) -> str:
    """Return a progress message saying how many znodes were created in the cluster, and how long that took."""
    changes = f"; its leader changed {creation['leader_changes']} times" if creation["leader_changes"] else ""
    return f"{cluster.label}: {creation['znodes']:,} znodes in {creation['znodes_s']:.0f} s{changes}"


def fill_report(report: BenchReport, creations: Iterable[tuple[Cluster, dict[str, Any]]], title: str = TITLE) -> None:
    """Add each cluster's znode and session creation rates to the report's table `title`, which is created if needed."""
    rows: list[tuple[str, ...]] = []
    for cluster, creation in creations:
        rates = [f"{creation[what] / max(creation[f'{what}_s'], 0.001):,.0f}" for what in ("znodes", "sessions")]
        counts = [f"{creation.get(what, 0):,}" for what in ("znodes", "leader_changes", "sessions", "sessions_expired")]
        rows.append((cluster.label, counts[0], rates[0], counts[1], counts[2], rates[1], counts[3]))
    table = next((table for table in report.tables if table.title == title), None)
    if table is not None:
        table.rows.extend(rows)
    elif rows:
        report.tables.append(Table(title, COLUMNS, rows))
