"""Slow readers of large responses, and how long the other visitors of their site wait."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from bench.overload.apps import DOWNLOAD_BYTES
from bench.overload.systems import Server, Trial
from bench.overload.traffic import CROWD, DOWNLOAD, OK, OTHER_CLIENT, Result, Visit, percentile_s, poisson
from loggos.bench.report import BenchReport, Table

READERS: Final = 200
SERVER: Final = Server("sync", 2)
PAGES_PER_S: Final = 20.0
PAGE_S: Final = 0.005
BEGIN_S: Final = 2.0
SPREADS: Final = {"at once": 0.0, "over half of the run": 0.5}  # the share of the run during which the readers arrive
PATIENCE_S: Final = 120.0
DELAY_S_MAX: Final = 1.0
COLUMNS: Final = ("readers arrive", "other requests", "failures (floor 0)", "p50", f"longest (floor {DELAY_S_MAX:g} s)")


def trial(arrival: str, seconds: float, seed: int) -> Trial:
    """Return readers who stop reading after the headers and stay until the end, among requests for a quick page."""
    rng = random.Random(f"{seed} {arrival}")
    end_s = BEGIN_S + seconds
    visits = [Visit(due_s, OTHER_CLIENT, PAGE_S, patience_s=PATIENCE_S) for due_s in poisson(rng, PAGES_PER_S, 0, end_s)]
    for client in CROWD[:READERS]:
        due_s = BEGIN_S + rng.uniform(0, SPREADS[arrival] * seconds)
        visits.append(Visit(due_s, client, end_s - due_s, DOWNLOAD, "/files/report.pdf", PATIENCE_S))
    return Trial(SERVER, "loggos", 1, visits)


def add_results(report: BenchReport, runs: dict[str, Sequence[Result]]) -> None:
    """Add a table with a row for each of SPREADS. A missed floor is a problem."""
    table = Table(f"Visitors beside {READERS} slow readers of {DOWNLOAD_BYTES >> 20} MiB", COLUMNS, [])
    for arrival, results in runs.items():
        others = [each for each in results if each.visit.kind != DOWNLOAD]
        failed = sum(each.outcome != OK for each in results)
        longest_s = percentile_s(others, 1)
        if failed or longest_s > DELAY_S_MAX:
            report.problems.append(f"slow readers {arrival}: {failed} requests failed, and another one took {longest_s:.2f} s")
        table.rows.append((arrival, str(len(others)), str(failed), f"{percentile_s(others, 0.5):.2f} s", f"{longest_s:.2f} s"))
    report.tables.append(table)
