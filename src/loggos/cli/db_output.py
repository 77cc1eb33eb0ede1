"""What `loggos db ls` and `loggos db show` print for people."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from loggos.base.sizes import format_size
from loggos.cli.fleet import text
from loggos.fleet.managed.views import Activity, DatabaseView, LockSession, Statements

COLUMNS: Final = ("name", "state", "instances", "primary", "lag", "last base backup", "size")
_LOCK_COLUMNS: Final = ("session", "client", "state", "transaction", "waited", "blocked by", "statement")
_BLOCKERS_SHOWN: Final = 3


def _size(count: int | None) -> str:
    return "" if count is None else format_size(count)


def _moment(wall_ms: int) -> str:
    return text.moment(wall_ms, with_zone=True) if wall_ms else "none yet"


def _ms(seconds: float) -> str:
    return f"{seconds * 1000:,.1f} ms"


def cells(view: DatabaseView) -> list[str]:
    """Return a database's row for COLUMNS."""
    primary = f"node {view.primary.node}" if view.primary else "none"
    backup = _moment(view.archive.base_backup_ms) + " (the archive is failing)" * bool(view.archive.failure)
    size = _size(view.activity.data_bytes if view.activity else None)
    instances = f"{view.working}/{len(view.instances)}"
    return [view.name, view.state, instances, primary, _size(view.lag_bytes), backup * view.has_archive, size]


def lines(view: DatabaseView, slowest: Statements) -> Iterator[str]:
    """Yield the description of a database."""
    yield f"{text.styled(view.name, bold=True)}: {text.coloured(view.state)}"
    yield from (text.wrapped(value, label.ljust(18)) for label, value in _facts(view) if value)
    rows = [
        (str(each.replica), str(each.node or ""), each.role, each.state, str(each.timeline or ""), _size(each.lag_bytes))
        for each in view.instances
    ]
    if rows:
        yield from ("", *text.table(("replica", "node", "role", "state", "timeline", "lag"), rows))
    queues = [(each.name, f"{each.jobs:,}", f"{each.stalled_s:,} s" if each.stalled_s else "") for each in view.queues or ()]
    if queues:
        yield from ("", *text.table(("queue", "backlog", "none taken for"), queues))
    if slowest.locks:
        yield from ("", *text.table(_LOCK_COLUMNS, list(map(_lock_cells, slowest.locks))))
    statements = [(_ms(each.mean_s), _ms(each.max_s), f"{each.calls:,}", each.text) for each in slowest.statements]
    if statements:
        yield from ("", *text.table(("mean", "longest", "calls", "slowest statements"), statements))
    elif slowest.unavailable:
        yield from ("", text.wrapped(slowest.unavailable))
    problems = (f"{each.what}. {each.cause}. {each.remedy}." for each in view.problems)
    for notice in filter(None, (*problems, *view.notices, view.failover_obstacle, view.archive.failure)):
        yield from ("", text.wrapped(notice, "! "))


def _lock_cells(each: LockSession) -> tuple[str, ...]:
    if not each.pid:
        return "0", "", each.state, "", "", "", ""
    blockers = [str(pid) for pid in each.blocked_by[:_BLOCKERS_SHOWN]]
    if len(each.blocked_by) > _BLOCKERS_SHOWN:
        blockers.append("…")
    waited = f"{each.waited_s:.0f} s" if blockers else ""
    return str(each.pid), each.client, each.state, f"{each.open_s:.0f} s", waited, ", ".join(blockers), each.text


def _facts(view: DatabaseView) -> Iterator[tuple[str, str]]:
    activity = view.activity or Activity()
    yield "used by", ", ".join(view.used_by) or "nothing"
    yield "last test commit", _moment(view.wrote_ms) if view.wrote_ms else ""
    yield "size", _size(activity.data_bytes)
    yield "connections", activity.connections_text
    yield "held by", ", ".join(f"{each.service}: {each.count}" for each in view.connections if each.count)
    yield "commits", "" if activity.commits_per_s is None else f"{activity.commits_per_s:,.1f}/s"
    if view.has_archive:
        yield "earliest restore", _moment(view.archive.earliest_ms)
        yield "last archived", _moment(view.archive.latest_ms)
        yield "last base backup", _moment(view.archive.base_backup_ms)
