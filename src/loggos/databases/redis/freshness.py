"""Says up to which time each Redis's writes are in Loggos files, from the reports that its instances publish in znodes.

`fleet` has the cluster's tables of workloads and tasks, and `tree` has the znodes. Times are Unix times.
"""

from __future__ import annotations

from collections.abc import Container, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from loggos.databases.redis.election import InstanceState
from loggos.fleet.managed.redis.names import archive_bucket, is_cache, namespace_of
from loggos.fleet.managed.views import Finding

if TYPE_CHECKING:
    from loggos.fleet.rules.managed_parts import Znodes
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.tables import FleetTables

BEHIND_MS: Final = 120_000  # An archive that lacks older writes is a problem. A report may itself be a minute old.
FAILING_MS: Final = 30_000  # A shorter failure, as during the restart of a node, is none.
_REPLICAS_MAX: Final = 3


class Freshness(NamedTuple):
    """How recent the archive of the Redis `name` is."""

    name: str
    archived_ms: int | None  # Loggos files have every write before this time. It is None if that is unknown.
    failure: str = ""  # why it does not archive
    is_cache: bool = False  # It has no archive by design, and only the snapshot of each backup.
    is_running: bool = False  # It has a primary that archives, which `db.flush` can ask.


def redis_freshness(fleet: FleetTables, tree: Znodes, now_ms: int, flushed: Container[str] = ()) -> Iterator[Freshness]:
    """Yield the freshness of each managed Redis.

    A report is up to 17 s old, and so cannot show that no write has come since. The time is therefore `now_ms` only for a Redis
    that has stopped with all writes archived, or is in `flushed`: the names for which `db.flush` has just succeeded.
    """
    for workload in sorted(fleet.workloads, key=lambda row: row.name):
        spec = fleet.spec_of(workload)
        if spec.redis is None or workload.is_removed:
            continue
        if is_cache(spec.redis.settings):
            yield Freshness(spec.name, None, is_cache=True)
            continue
        reports = list(_reports(tree, spec.name))
        latest = max(reports, key=lambda report: (report.term, report.leads, report.is_archive_final), default=InstanceState())
        has_tasks = any(task.holds_room for task in fleet.open_tasks_of(spec.name))
        archived_ms = max((report.archived_ms for report in reports), default=0)
        if spec.name in flushed or (latest.is_archive_final and workload.is_stopped and not has_tasks):
            archived_ms = now_ms
        leads = has_tasks and latest.leads
        finding = archive_finding(spec, latest, now_ms) if leads else None
        failure = f"{finding.cause}. {finding.remedy}" if finding else ""
        yield Freshness(spec.name, archived_ms or None, failure, is_running=leads and latest.has_archive)


def archive_finding(spec: WorkloadSpec, primary: InstanceState, now_ms: int) -> Finding | None:
    """Return the problem of a Redis whose primary does not keep its archive up to date."""
    name = spec.name
    if spec.redis is None or is_cache(spec.redis.settings):
        return None
    what = f"Redis {name} does not archive its writes, so a restore would lack them"
    remedy = f"Check Loggos files in `loggos status`, and see `loggos fleet logs {name}`"
    if not primary.has_archive:
        cause = "When it was started, some node ran a release before 0.25.0, or no node had [files]"
        remedy = f"Run `loggos fleet restart {name}`, once all nodes are upgraded and have [files]"
        return Finding("redis_not_archived", what, cause, remedy)
    if primary.archive_failure and primary.archived_ms < now_ms - FAILING_MS:
        return Finding("redis_not_archived", what, f"Writing /{archive_bucket(name)} fails: {primary.archive_failure}", remedy)
    if 0 < primary.archived_ms < now_ms - BEHIND_MS:
        cause = f"/{archive_bucket(name)} lacks the writes of the last {(now_ms - primary.archived_ms) // 60_000} minutes"
        return Finding("redis_not_archived", what, cause, remedy)
    return None


def _reports(tree: Znodes, name: str) -> Iterator[InstanceState]:
    """Yield the last report of each replica, however old."""
    for replica in range(_REPLICAS_MAX):
        if znode := tree.nodes.get(f"{namespace_of(name)}/{replica}".encode()):
            with suppress(msgspec.MsgspecError, UnicodeError):
                yield msgspec.json.decode(bytes(znode.data or b""), type=InstanceState)
