"""The problems of databases, and of replicas that wait for their volumes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from loggos.base.sizes import format_size
from loggos.fleet.table_rows import VolumeState, Workload
from loggos.fleet.tables import FleetTables
from loggos.fleet.volume_rules import replicas_down, why_waiting
from loggos.operations.databases.views import PAGE, PRIMARY, STREAMING, DatabaseView
from loggos.operations.problems.grouping import Found, outages
from loggos.operations.problems.kinds import problem

LAG_BYTES_MAX: Final = 64 << 20  # at which a standby also fails its readiness check


def waiting_problems(fleet: FleetTables, workload: Workload) -> Iterator[Found]:
    """Yield a problem if some replicas of a service cannot reach their volumes."""
    if reasons := why_waiting(fleet, workload):
        name = workload.name
        down = replicas_down(fleet, workload)
        homes = {each.node for each in fleet.volumes_of(name) if each.replica in down and each.state is VolumeState.CREATED}
        remedy = f"A replica never starts empty by itself. See `loggos volume ls {name}`"
        found = problem("replica_waiting", name, f"A replica of {name} waits for its volume", " ".join(reasons), remedy, PAGE)
        yield Found(found, (*outages(homes, "agent"), *(f"maintenance:{node}" for node in sorted(homes))))


def database_problems(view: DatabaseView) -> Iterator[Found]:
    """Yield a database's problems, apart from those that any service can have."""
    name = view.name
    remedy = f"See `loggos db show {name}` and `loggos fleet logs {name}`"
    states = ", ".join(f"replica {each.replica} is {each.state}" for each in view.instances)
    causes = (f"replica_waiting:{name}", *outages({each.node for each in view.instances}, "agent"))
    if view.state == "down":
        what = f"Database {name} has no primary"
        advice = view.failover_obstacle or remedy
        yield Found(problem("database_no_primary", name, what, states.capitalize(), advice, PAGE), causes)
    elif view.state == "read-only":
        cause = f"Each commit waits for a synchronous standby, and there is none: {states}"
        yield Found(problem("database_read_only", name, f"Database {name} cannot commit", cause, remedy, PAGE), causes)
    elif view.primary and (behind := ", ".join(_lags(view))):
        yield Found(problem("database_lag", name, f"A standby of database {name} is behind", f"Its {behind}", remedy, PAGE))
    if view.warnings and view.state != "stopped":
        what = f"Database {name} runs without an extension"
        yield Found(problem("database_extension_missing", name, what, " ".join(view.warnings), remedy, PAGE))
    if view.archive.failure and view.state != "stopped":
        remedy = f"WAL that is not archived fills the volume, and cannot be restored. {remedy}"
        what = f"The archive of database {name} is failing"
        yield Found(problem("database_archive_failing", name, what, view.archive.failure, remedy, PAGE))


def _lags(view: DatabaseView) -> Iterator[str]:
    for each in view.instances:
        if each.lag_bytes is not None and each.lag_bytes > LAG_BYTES_MAX:
            yield f"replica {each.replica} has yet to replay {format_size(each.lag_bytes)} of WAL"
        elif each.role not in ("", PRIMARY) and each.state != STREAMING:
            yield f"replica {each.replica} is {each.state}"
