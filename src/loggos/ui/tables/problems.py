"""What can be wrong with a table, with its cause and remedy."""

from __future__ import annotations

import shlex
from collections import defaultdict
from dataclasses import replace
from typing import Final

from loggos.ui.area import Problem
from loggos.ui.formatting import counted, duration
from loggos.ui.request import Request, link
from loggos.ui.tables.reads import STALLED_MS, Table, read_tables, readable_names

CHECKED_MAX: Final = 100  # each table costs the nodes three requests
AGE_S: Final = 120.0  # two of a sink's commits


def find_problems(request: Request) -> list[Problem]:
    """Return one problem of each kind for the overview."""
    names = readable_names(request, AGE_S)
    if len(names) > CHECKED_MAX:
        request.mark_stale("Tables", f"only the first {CHECKED_MAX} tables are checked here: the page Tables shows all")
    by_state = defaultdict(list)
    for table in request.read("Tables", read_tables, tuple(names[:CHECKED_MAX]), age_s=AGE_S):
        if problem := problem_of(table):
            by_state[table.state].append(problem)
    return [
        replace(first, what=f"{first.what} (and {counted(len(others), 'other table')})", link="/tables") if others else first
        for first, *others in by_state.values()
    ]


def problem_of(table: Table) -> Problem | None:
    """Return what is wrong with a table, if anything."""
    page = link("/tables/show", name=table.name)
    if table.error and not table.is_denied:
        remedy = f"restore its files from a backup, or delete it with `loggos table rm {table.name}` and copy the topic again"
        return Problem(f"The table {table.name} cannot be read", table.error, remedy, page, is_critical=True)
    if table.missing:
        cause = f"its topic deleted {counted(table.missing, 'offset')} that had not been copied, so the sink cannot continue"
        remedy = f"accept the gap with `{_sink_command(table, '--skip-missing', '--once')}`, and start the sink again"
        return Problem(f"The table {table.name} is missing records", cause, remedy, page, is_critical=True)
    if table.lag.has_old_records:
        cause = f"records have waited for more than {duration(STALLED_MS)}, and no sink has committed in that time"
        remedy = f"read the log of its sink, or start one with `{_sink_command(table)}`"
        return Problem(f"The table {table.name} has stalled", cause, remedy, page)
    return None


def _sink_command(table: Table, *options: str) -> str:
    topic = table.facts["topic"]
    separator = ["--"] if topic.startswith("-") else []
    return shlex.join(["loggos", "table", "sink", "--table", table.name, *options, *separator, topic])
