"""Stops a database's growth before its disk is full, so that it keeps answering reads (docs/decisions/disks.md).

PostgreSQL stops when it cannot write WAL, and then nothing in it can be deleted. So an instance follows the free space:

1. READ_ONLY: further transactions are read-only by default (write_stop.py). The superuser's sessions override that.
2. TERMINATING: the sessions that still write are ended, which rolls back only what was never acknowledged.
3. With enough space, the first step is undone.

A primary also stops if all its standbys are short of space, because it cannot commit without one. If only its own disk is short,
it hands over to its synchronous standby. The work has three threads, so that neither the cluster nor a checkpoint delays step 1.
"""

from __future__ import annotations

import logging
import shutil
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from threading import Event, Thread
from typing import TYPE_CHECKING, Final, NoReturn

import msgspec
from kazoo.exceptions import KazooException

from loggos.base.disk_ladder import DiskLadder
from loggos.base.sizes import format_size
from loggos.fleet.managed.views import Finding
from loggos.fleet.postgres import evidence, write_stop
from loggos.fleet.postgres.disk_record import SPACE_ZNODE, DatabaseUsage, Stage, marker_name, stages_of
from loggos.fleet.postgres.keeper import socket_folder
from loggos.fleet.postgres.leases import end_leases
from loggos.fleet.postgres.names import member_name
from loggos.fleet.postgres.programs import DatabaseError
from loggos.fleet.postgres.wal import SEGMENT_BYTES

if TYPE_CHECKING:
    from kazoo.client import KazooClient

    from loggos.fleet.postgres.instance import Instance

WRITE_BYTES_PER_S: Final = 1 << 30  # the fastest growth that is noticed before it has passed a threshold
CHECK_S_MIN: Final = 0.1
CHECK_S_MAX: Final = 1.0
ROUND_S: Final = 3.0  # between two exchanges with the other instances
MEASURE_S: Final = 10.0  # between two measurements of the tables, each of which examines all their files
HANDOVER_S: Final = 10.0  # of shortage before a switchover. By then, standbys that fill at the same rate have reported that
HANDOVER_RETRY_S: Final = 60.0
CHECKPOINT_SEGMENTS: Final = 4  # archived since the last checkpoint, which itself makes PostgreSQL begin a segment
CHECKPOINT_TIMEOUT_S: Final = 600
# A cancellation would acknowledge a commit that waits for its standby, and would leave an idle transaction its locks.
_TERMINATE: Final = r"""
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity LEFT JOIN pg_roles ON pg_roles.oid = usesysid
WHERE wait_event IS DISTINCT FROM 'SyncRep' AND NOT (backend_type = 'client backend' AND rolsuper)
  AND (backend_xid IS NOT NULL OR backend_type = 'autovacuum worker'
       OR state = 'active' AND pid::text IN (SELECT substring(name FROM '^pgsql_tmp(\d+)') FROM pg_ls_tmpdir()))
"""
# A table's size needs a lock on it, so one that is locked exclusively counts with the planner's estimate.
_USAGE: Final = f"""
SET lock_timeout = '1s';
WITH locked AS (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock' AND relation IS NOT NULL),
tables AS (
  SELECT format('%I.%I', nspname, relname) AS name,
         CASE WHEN pg_class.oid IN (TABLE locked) THEN relpages * 8192::bigint
              ELSE pg_total_relation_size(pg_class.oid) END AS bytes
  FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
  WHERE relkind = 'r' AND relpersistence <> 't' AND nspname NOT IN ('pg_catalog', 'information_schema')
  ORDER BY bytes DESC NULLS LAST LIMIT 1),
slots AS (
  SELECT slot_name AS name, (pg_current_wal_lsn() - restart_lsn)::bigint AS bytes FROM pg_replication_slots
  WHERE NOT pg_is_in_recovery() AND NOT temporary AND slot_name !~ '^replica_[0-9]+$' ORDER BY bytes DESC NULLS LAST LIMIT 1)
SELECT jsonb_strip_nulls(jsonb_build_object(
  'table', (SELECT name FROM tables), 'table_bytes', (SELECT bytes FROM tables),
  'slot', (SELECT name FROM slots), 'slot_bytes', (SELECT bytes FROM slots),
  'wal_bytes', (SELECT sum(size) FROM pg_ls_waldir()),
  'unarchived_bytes', (SELECT count(*) * {SEGMENT_BYTES} FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready')))
"""

logger = logging.getLogger("loggos.postgres")


def stage_of(free_bytes: int, ladder: DiskLadder, is_stopped: bool) -> Stage:
    """Return the stage of a disk, on which writes may already be stopped."""
    if free_bytes < ladder.transactions:
        return Stage.TERMINATING
    resume_bytes = ladder.databases + ladder.margin
    if free_bytes < (resume_bytes if is_stopped else ladder.databases):
        return Stage.READ_ONLY
    return Stage.TIGHT if free_bytes < ladder.warning else Stage.AMPLE


def effective_stage(own: Stage, standbys: Collection[Stage]) -> Stage:
    """Return the stage by which a primary acts. One standby with space is enough for its commits."""
    return max(own, min(standbys, default=Stage.AMPLE))


def shortage_finding(instance: Instance) -> Finding | None:
    """Return the problem of a primary whose writes are stopped for lack of space."""
    name = instance.name
    disk = shutil.disk_usage(instance.volume)
    reason = write_stop.stop_reason(instance.data)
    if reason == write_stop.OWN or disk.free < DiskLadder.of(disk.used + disk.free).databases:
        cause = f"The disk of its primary's volume is full: {format_size(disk.free)} are free"
    elif reason:
        cause = "The disks of all its standbys are full"
    else:
        return None
    remedy = f"Enlarge that disk, or delete data from it: DROP TABLE and TRUNCATE work in `loggos db psql {name} --admin`"
    return evidence.unusable(name, f"{cause}. It is read-only until there is space", remedy)


class DiskGuard:
    """Runs beside every instance. `on_resume` is called when writes resume."""

    def __init__(self, instance: Instance, zookeeper: KazooClient, on_resume: Callable[[], None]) -> None:
        self._instance = instance
        self._zookeeper = zookeeper
        self._on_resume = on_resume
        self._own = Stage.READ_ONLY if write_stop.stop_reason(instance.data) == write_stop.OWN else Stage.AMPLE
        self._others: dict[int, Stage] = {}  # by replica
        self._is_short = Event()
        self._usage = DatabaseUsage()
        self._published = b""
        self._handover_s: float | None = None  # when a switchover is due
        self._archived = 0  # the archived segments that the last checkpoint has left
        self._failures: dict[str, str] = {}

    def start(self) -> None:
        """Work in the background until the process ends."""
        for step in self._check, self._exchange, self._relieve:
            Thread(target=self._repeat, args=(step,), daemon=True).start()

    def _repeat(self, step: Callable[[], float]) -> NoReturn:
        """Call `step` for ever. It returns the seconds until its next call."""
        while True:
            try:
                pause_s = step()
                self._failures.pop(step.__name__, None)
            except (DatabaseError, KazooException, OSError, msgspec.MsgspecError) as error:
                if self._is_short.is_set() and self._failures.get(step.__name__) != repr(error):
                    logger.warning("a reaction to the lack of disk space has failed, and is retried: %r", error)
                self._failures[step.__name__] = repr(error)
                pause_s = CHECK_S_MAX
            time.sleep(pause_s)

    @property
    def _is_primary(self) -> bool:
        data = self._instance.data
        return (data / "postmaster.pid").exists() and not (data / "standby.signal").exists()

    def _check(self) -> float:
        disk = shutil.disk_usage(self._instance.volume)
        ladder = DiskLadder.of(disk.used + disk.free)
        self._own = stage_of(disk.free, ladder, self._own >= Stage.READ_ONLY)
        if self._own is Stage.AMPLE:
            self._is_short.clear()
        else:
            self._is_short.set()
        is_primary = self._is_primary
        stage = effective_stage(self._own, self._others.values() if is_primary else ())
        must_stop = is_primary and stage >= Stage.READ_ONLY
        reason = write_stop.OWN if self._own >= Stage.READ_ONLY else write_stop.STANDBYS
        has_changed = write_stop.set_stopped(self._instance.data, reason if must_stop else "")
        if has_changed and must_stop:
            logger.warning("the database is read-only until there is disk space: %s are free here", format_size(disk.free))
        elif has_changed and is_primary:
            logger.warning("the database accepts writes again: %s are free", format_size(disk.free))
            self._on_resume()
        if must_stop and stage is Stage.TERMINATING:
            if count := self._terminate_writers():
                logger.warning("sessions that were ended because they write to a full disk: %d", count)
            return CHECK_S_MAX
        return min(max((disk.free - ladder.databases) / WRITE_BYTES_PER_S, CHECK_S_MIN), CHECK_S_MAX)

    def _terminate_writers(self) -> int:
        """Sign in through the socket, which needs neither TLS nor a password, because the disk is filling meanwhile."""
        server = self._instance.server
        return int(replace(server, host=socket_folder() or server.host).sql(_TERMINATE, database="postgres"))

    def _exchange(self) -> float:
        """Read the other instances' stages, and publish this one's."""
        zookeeper = self._zookeeper
        replica = self._instance.replica
        parent = f"{self._instance.namespace}/{SPACE_ZNODE}"
        names = zookeeper.get_children(parent) if zookeeper.exists(parent) else []
        self._others = {other: stage for other, stage in stages_of(names).items() if other != replica}
        is_running = (self._instance.data / "postmaster.pid").exists()  # no commit waits for a standby that is being cloned
        wanted = marker_name(replica, self._own) if is_running else ""
        content = msgspec.json.encode(self._usage if self._is_short.is_set() else DatabaseUsage())
        for name in names:
            if name != wanted and replica in stages_of([name]):
                zookeeper.delete(f"{parent}/{name}")
        if not is_running:
            return ROUND_S
        if wanted not in names:
            zookeeper.create(f"{parent}/{wanted}", content, ephemeral=True, makepath=True)
        elif content != self._published:
            zookeeper.set(f"{parent}/{wanted}", content)
        self._published = content
        return ROUND_S

    def _relieve(self) -> float:
        """While the disk is short, measure what fills it, and do what a primary can to get out."""
        if self._own < Stage.READ_ONLY or not self._is_primary:
            self._handover_s = None
            self._archived = 0
        self._is_short.wait()
        with suppress(DatabaseError):  # the last result stays
            self._usage = msgspec.json.decode(self._instance.server.sql(_USAGE), type=DatabaseUsage)
        if self._own >= Stage.READ_ONLY and self._is_primary:
            self._hand_over_if_due()
            self._remove_archived_wal()
            return ROUND_S
        return MEASURE_S

    def _hand_over_if_due(self) -> None:
        now_s = time.monotonic()
        self._handover_s = self._handover_s or now_s + HANDOVER_S
        with_space = {member_name(replica) for replica, stage in self._others.items() if stage is Stage.AMPLE}
        if now_s < self._handover_s or not with_space:
            return
        server = self._instance.server
        for member in server.api("/cluster")["members"]:
            if (member["role"], member["state"]) == ("sync_standby", "streaming") and member["name"] in with_space:
                self._handover_s = now_s + HANDOVER_RETRY_S
                logger.warning("handing over to %s, whose disk has space", member["name"])
                end_leases(server)
                server.api("/switchover", {"leader": member_name(self._instance.replica), "candidate": member["name"]}, 30)
                return

    def _remove_archived_wal(self) -> None:
        """Only a checkpoint removes WAL, and a database without writes makes none for minutes."""
        self._archived = min(self._archived, self._count_archived())
        if self._count_archived() >= self._archived + CHECKPOINT_SEGMENTS:
            self._instance.server.sql("CHECKPOINT", CHECKPOINT_TIMEOUT_S, database="postgres")
            self._archived = self._count_archived()

    def _count_archived(self) -> int:
        return len(list((self._instance.data / "pg_wal/archive_status").glob("*.done")))
