"""Measures `loggos sql` over local files of JSON lines, CSV and Parquet against DuckDB alone, and compares their answers."""

from __future__ import annotations

import json
import sys
from collections import defaultdict
from pathlib import Path
from typing import Final

import duckdb

from bench.commands.comparison import LOGGOS, add_table, positive, start, timed
from loggos import __version__
from loggos.bench import report, rounds, workspace

FLOOR: Final = 1.5
GOAL: Final = 1.1
# The suffix of each workload's files, the approximate bytes of a row before gzip, and the number of files.
WORKLOADS: Final = {
    "JSON lines": ("jsonl", 103, 1),
    "CSV": ("csv", 46, 1),
    "Parquet": ("parquet", 17, 1),
    "JSON lines with gzip": ("jsonl.gz", 103, 1),
    "CSV with gzip": ("csv.gz", 46, 1),
    "JSON lines in 20 files": ("jsonl", 103, 20),
    "CSV in 20 files": ("csv", 46, 20),
    "Parquet in 20 files": ("parquet", 17, 20),
}
ORDERS: Final = """
SELECT range AS id, 'c' || hash(range) % 10000 AS customer, ['books', 'games', 'garden'][range % 3 + 1] AS department,
    (hash(range + 1) % 100000)::BIGINT AS cents, TIMESTAMP '2026-01-01' + to_seconds(range) AS ordered_at
FROM range({start}, {end})
"""
QUERY: Final = "SELECT department, sum(cents) AS cents FROM '{path}' GROUP BY ALL ORDER BY ALL"
DUCKDB: Final = """
import duckdb, json, sys
duckdb.execute("SET enable_progress_bar = false")  # After 2 s it would be printed before the answer.
print(json.dumps(duckdb.sql(sys.argv[1]).fetchall()))
"""


def _measure(path: Path, repeats: int, result: report.BenchReport) -> dict[str, list[float]]:
    query = QUERY.format(path=path)
    commands = {"Loggos": [*LOGGOS, "sql", "--json", query], "DuckDB": [sys.executable, "-c", DUCKDB, query]}
    seconds = defaultdict(list)
    for tool in rounds.in_turns(list(commands), repeats):
        seconds[tool].append(timed(commands[tool], path.with_name(tool)))
    ours = [list(row.values()) for row in json.loads(path.with_name("Loggos").read_text())]
    if ours != json.loads(path.with_name("DuckDB").read_text()):
        result.problems.append(f"the answers for {path.name} differ")
    return seconds


def main() -> int:
    """Run the command, and return its exit code."""
    parser = start("sql", __doc__)
    parser.add_argument("--megabytes", type=positive, default=100, help="the approximate size of each workload, before gzip")
    given = parser.parse_args()
    result = report.BenchReport(f"Commands: a sum by group over local files of {given.megabytes:,} MB")
    with workspace.directory(None, result) as home:
        result.facts["systems"] = f"Loggos {__version__}; DuckDB {duckdb.__version__}, from Python"
        result.facts["method"] = f"five columns, of which the query reads two; medians of {given.repeats} alternating rounds"
        seconds = {}
        for workload, (suffix, row_bytes, count) in WORKLOADS.items():
            paths = [home / f"orders-{number}.{suffix}" for number in range(count)]
            rows = given.megabytes * 10**6 // row_bytes // count
            for number, path in enumerate(paths):
                duckdb.execute(f"COPY ({ORDERS.format(start=number * rows, end=(number + 1) * rows)}) TO '{path}'")
            pattern = paths[0] if count == 1 else home / f"orders-*.{suffix}"
            megabytes = sum(path.stat().st_size for path in paths) / 10**6
            seconds[f"{workload}, {megabytes:,.0f} MB"] = _measure(pattern, given.repeats, result)
            for path in paths:
                path.unlink()
    add_table(result, "DuckDB", seconds, FLOOR, GOAL)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
