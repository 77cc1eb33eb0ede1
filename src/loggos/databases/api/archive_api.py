"""The routes for databases' archives: completing one before a backup, planning a restore, and deleting one."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from operator import methodcaller
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from loggos.base.errors import InputError, LoggosError, NotReadyError
from loggos.databases.api.endpoints import (
    DB_ARCHIVE,
    DB_DELETE_ARCHIVE,
    DB_FLUSH,
    DB_PLAN_RESTORE,
    DB_POSITION,
    OfDatabase,
    RestorePlan,
    Restoring,
)
from loggos.databases.api.znodes import data_version, publish, published, with_znodes
from loggos.databases.postgres.archive.archive import Contents
from loggos.databases.postgres.archive.wal import reaches
from loggos.databases.postgres.instance.generation_record import GENERATION_ZNODE, founded_generation
from loggos.databases.postgres.instance.server import wal_position
from loggos.fleet.agent.calls import Routes, require
from loggos.fleet.api.apply_checks import Verdict
from loggos.fleet.api.views import Refusal
from loggos.fleet.managed.archive_status import FLUSHED_ZNODE, POSITION_S, REDIS_FLUSH_S, STATUS_ZNODE, ArchiveStatus, utc_text
from loggos.fleet.managed.postgres.names import archive_bucket
from loggos.fleet.managed.postgres.rules import version_change_problem
from loggos.fleet.managed.registry import DATABASES, archives_of
from loggos.fleet.rules.validation import NAME_RULE, is_name
from loggos.fleet.specs.workloads import WorkloadSpec, scoped
from loggos.fleet.state.table_rows import VolumeState
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.protocols.api.rights import FleetRight

if TYPE_CHECKING:
    from loggos.databases.postgres.launch import DatabaseStep
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.api.endpoints.workloads import Submit
    from loggos.operations.code_store import CodeStore, StoredArchives


FAIL_OVER_S: Final = 40  # how long a flush waits for a primary
ARCHIVING_S: Final = 60  # and then for the archiver, which pauses that long after failures
GAP_PAUSE_S: Final = 10  # between the attempts while a base backup is awaited, for each may cost a WAL segment
_GAP: Final = "its archive has a gap or lacks a whole base backup, which stops a recovery until the next base backup"
# _FLUSH makes PostgreSQL raise this text, and psql prints it.
_LATE: Final = f"its WAL was not archived within {ARCHIVING_S} s"
# It returns the generation, the last complete segment, and a position in that segment.
_FLUSH: Final = f"""
SELECT current_setting('cluster_name'), set_config('loggos.switched', pg_walfile_name(lsn), false), lsn - '0/0'
FROM (SELECT pg_switch_wal() - 1 AS lsn) AS switch;
DO $$ DECLARE switched text := current_setting('loggos.switched') || '.ready';
BEGIN
    WHILE clock_timestamp() < now() + interval '{ARCHIVING_S} s' LOOP
        IF NOT EXISTS (SELECT FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready' AND name <= switched) THEN RETURN; END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    RAISE '{_LATE}';
END $$
"""


class _GapError(ApiError):
    """The archive lacks WAL after its newest base backup."""


class _LateError(ApiError):
    """The primary has commits that have not reached the archive."""


class ArchiveApi:
    """The agent's component for these routes. It acts as the node, so users need no right on an archive."""

    def __init__(self, agent: Agent, databases: DatabaseStep, store: CodeStore) -> None:
        self._agent = agent
        self._databases = databases
        self._store = store
        self._verified: dict[str, set[tuple[str, int]]] = {}  # by database; see Contents
        self.routes: Routes = route_table(
            serve(DB_ARCHIVE, lambda _, named: self.status(named.name)),
            serve(DB_FLUSH, lambda _, named: self._flush_any(named.name)),
            serve(DB_POSITION, lambda _, named: self._position(named.name)),
            serve(DB_PLAN_RESTORE, self._plan_restore),
            serve(DB_DELETE_ARCHIVE, self._delete),
        )

    async def check_apply(self, call: Call, arguments: Submit) -> Verdict:
        """Refuse a major version that a database's data does not have. The log has only the versions that a file named."""
        specs = []
        for spec in arguments.specs:
            present = 0
            if spec.postgres and spec.postgres.version:
                require(self._agent.access, call, FleetRight.DEPLOY, spec.name)
                present = await self._data_version(spec.name)
                if problem := version_change_problem(spec.name, present, spec.postgres.version):
                    return Verdict(arguments.specs, refusals=(Refusal(spec.name, "version", problem),))
            is_upgraded = bool(present) and self._has_named_another(spec.name, present)
            specs.append(replace(spec, postgres=replace(spec.postgres, is_upgraded=is_upgraded)) if spec.postgres else spec)
        return Verdict(tuple(specs))

    async def _data_version(self, name: str) -> int:
        try:
            return await data_version(self._agent, name) if is_name(name) else 0
        except ApiError as error:  # No instance checks the version, so the client must try again.
            raise NotReadyError(f"the major version of {name} is unknown: {error}") from None

    def _has_named_another(self, name: str, version: int) -> bool:
        """Return whether a database's stable revision is from before an upgrade, or is marked as following one."""
        workload = self._agent.machine.workloads.get(name)
        stable = self._agent.machine.revisions.get((name, workload.stable)) if workload else None
        postgres = stable.spec.postgres if stable else None
        return postgres is not None and (postgres.is_upgraded or postgres.version not in (0, version))

    async def status(self, name: str) -> ArchiveStatus:
        """Return what a database has last published about its archive. Raises ApiError."""
        data = await published(self._agent, self.database(name).name, STATUS_ZNODE)
        return msgspec.json.decode(data or b"{}", type=ArchiveStatus)

    async def _position(self, name: str) -> int:
        """Return the LSN up to which a database's primary has written at this moment, or 0 if no primary responds."""
        self.database(name)
        for task in self._agent.machine.open_tasks_of(name):
            if task.is_primary and self._agent.machine.is_visible(task):
                with suppress(LoggosError, OSError):
                    server = await self._databases.server(task)
                    return wal_position(await asyncio.to_thread(server.api, "/primary", timeout_s=POSITION_S)) or 0
        return 0

    async def flush(self, name: str, patience_s: float = FAIL_OVER_S) -> None:
        """Return once a recovery would have every commit that was acknowledged before the call. Raises ApiError."""
        self.database(name)
        machine = self._agent.machine
        loop = self._agent.env.loop
        deadline_s = loop.time() + patience_s
        while True:
            failure, reason = ApiError, "it has no primary"
            running = [task for task in machine.tasks_of(name) if task.holds_room and task.port and machine.is_visible(task)]
            for task in running:
                try:
                    server = await self._databases.server(task)
                    if await asyncio.to_thread(server.is_primary):
                        server = dataclasses.replace(server, version=await data_version(self._agent, name))
                        flushed = await asyncio.to_thread(server.sql, _FLUSH, ARCHIVING_S + 10, "postgres")
                        generation, segment, lsn = flushed.split("|")
                        await publish(self._agent, name, FLUSHED_ZNODE, f"{generation} {segment}".encode())
                        if await self._is_recoverable(name, int(generation), int(lsn)):
                            return
                        failure, reason = _GapError, _GAP
                except (LoggosError, OSError) as error:
                    if _has_archiver_timed_out(psql_output=str(error)):
                        failure, reason = _LateError, _LATE
                    else:
                        failure, reason = ApiError, str(error)
            if not running or loop.time() >= deadline_s:
                founded = await self._founded(name) if failure is ApiError else 0
                if founded and not await self._is_recoverable(name, founded):
                    failure, reason = _GapError, f"{reason}, and {_GAP}"
                raise failure(f"{reason}: see `loggos db show {name}`", 409)
            await asyncio.sleep(GAP_PAUSE_S if failure is _GapError else 1)

    async def _flush_any(self, name: str) -> None:
        machine = self._agent.machine
        workload = machine.workloads.get(name)
        if workload is None or machine.spec_of(workload).redis is None:
            await self.complete(name)
            return
        from loggos.databases.redis.launch import flush

        try:
            await flush(self._databases.host, name, REDIS_FLUSH_S)
        except (LoggosError, OSError) as error:
            raise ApiError(f"the writes of {name} are not archived: {error}", 409) from None

    async def complete(self, name: str, patience_s: float = FAIL_OVER_S) -> None:
        """Like `flush`, but the database may also be stopped."""
        if self._agent.machine.workloads[self.database(name).name].is_stopped:
            await self._check_stopped(name)
        else:
            await self.flush(name, patience_s)

    async def _founded(self, name: str) -> int:
        return founded_generation(await published(self._agent, name, GENERATION_ZNODE))

    async def _check_stopped(self, name: str) -> None:
        """Compare the archive with the primary's last LSN, which Patroni records in each loop and at shutdown."""
        if not (generation := await self._founded(name)):
            return
        remedy = "apply its fleet file again"
        if not self._has_volumes(name):
            remedy = f"save what is left with `loggos db restore`, and then run `loggos db delete-archive {name}`"
        if not await self._is_recoverable(name, generation):
            raise _GapError(f"it is stopped, and its archive has a gap or lacks a whole base backup: {remedy}", 409)
        lsn = msgspec.json.decode(await published(self._agent, name, f"{generation}/status") or b"{}").get("optime", 0)
        if not await self._with_files(lambda files: reaches(files.keys_below(archive_bucket(name), str(generation)), lsn)):
            raise ApiError(f"it is stopped, and its last WAL was not archived: {remedy}", 409)

    async def _is_recoverable(self, name: str, generation: int, lsn: int = 0) -> bool:
        """Check the archive itself, because a promoted standby knows nothing of the segments from before it was cloned."""
        bucket = archive_bucket(name)

        def judge(files: StoredArchives) -> bool:
            verified = set(self._verified.get(name, ()))  # another call may be running
            try:
                sizes = files.keys_below(bucket, str(generation))
                return Contents(sizes, partial(files.read_object, bucket), verified).is_recoverable(lsn)
            finally:
                self._verified[name] = verified

        return await self._with_files(judge)

    async def _plan_restore(self, call: Call, asked: Restoring) -> RestorePlan:
        source = self.database(asked.name)
        assert source.postgres is not None
        short = asked.copy.removeprefix(f"{source.application}.")
        name = scoped(source.application, short)
        if not (is_name(short) and is_name(name)) or "." in short:
            raise InputError(f"{asked.copy[:80]!r} cannot name the copy: {NAME_RULE}, and stay within the application")
        require(self._agent.access, call, FleetRight.SUBMIT, name)
        if name in self._agent.machine.workloads or self._has_volumes(name) or await self._has_archive(name):
            raise InputError(f"{name} exists, or has left volumes or an archive: a restore overwrites nothing, so change --as")
        status = await self.status(source.name)
        check_time(source.name, asked.time_ms, status, self._agent.env.clock.wall_ms())
        warning = ""
        try:
            await self.complete(source.name, patience_s=0)
        except _GapError:
            if not asked.time_ms:
                raise InputError(f"{source.name} cannot be restored whole, for {_GAP}: give an earlier --time") from None
            warning = f"the copy may fail to reach that time of {source.name}, for {_GAP}"
        except ApiError as error:
            if isinstance(error, _LateError) and asked.time_ms > status.latest_ms:  # the commits may still arrive
                raise InputError(f"the archive of {source.name} does not reach that time yet, for {error}") from None
            if asked.time_ms > status.latest_ms:
                known = f"the archive of {source.name} is known to reach only {utc_text(status.latest_ms)}, for {error}"
                raise InputError(f"{known}. Give an earlier --time, or leave it out to restore all that is archived") from None
            if not 0 < asked.time_ms < status.latest_ms or status.waiting_segments:
                warning = f"the copy may lack what {source.name} committed after about {utc_text(status.latest_ms)}: {error}"
        # The copy gets the version of its base backup, which may be from before an upgrade.
        postgres = replace(source.postgres, version=0, is_upgraded=False, restore_from=source.name, restore_ms=asked.time_ms)
        return RestorePlan(replace(source, name=name, postgres=postgres, count=max(source.count, 1)), warning)

    async def _delete(self, call: Call, named: OfDatabase) -> None:
        name = named.name
        buckets = await self._with_files(lambda files: list(filter(files.has_bucket, archives_of(name)))) if is_name(name) else []
        if not buckets:
            listed = "`loggos fs ls /` lists each as /postgres.NAME or /redis-archive.NAME"
            raise ApiError(f"there is no archive of {name[:80]}: {listed}", 404)
        machine = self._agent.machine
        workload = machine.workloads.get(name)
        is_running = workload is not None and (not workload.is_stopped or any(task.holds_room for task in machine.tasks_of(name)))
        if is_running or self._has_volumes(name):
            raise InputError(f"{name} still needs its archive: run `loggos fleet stop {name}` and `loggos volume rm {name}`")
        # In this order, an interrupted deletion can be repeated.
        await with_znodes(self._agent, lambda znodes: [znodes.delete(kind.znodes(name), recursive=True) for kind in DATABASES])
        for bucket in buckets:
            await self._with_files(methodcaller("delete_bucket", bucket))
        self._verified.pop(name, None)
        self._agent.access.record_administration(call.principal, "delete archive", call.client, database=name)

    def database(self, name: str) -> WorkloadSpec:
        """Return a database's specification. Raises ApiError."""
        machine = self._agent.machine
        workload = machine.workloads.get(name)
        if workload is None or machine.spec_of(workload).postgres is None:
            raise ApiError(f"there is no PostgreSQL database {name[:80]}: `loggos db ls` lists the databases", 404)
        return machine.spec_of(workload)

    def _has_volumes(self, name: str) -> bool:
        return any(volume.state is not VolumeState.DELETING for volume in self._agent.machine.volumes_of(name))

    async def _has_archive(self, name: str) -> bool:
        return await self._with_files(lambda files: files.has_bucket(archive_bucket(name)))

    async def _with_files[T](self, work: Callable[[StoredArchives], T]) -> T:
        try:
            return await self._store.in_thread(work, is_transfer=False)
        except (LoggosError, OSError) as error:
            raise ApiError(f"the archives in Loggos files are not available: {error}", 502) from None


def _has_archiver_timed_out(psql_output: str) -> bool:
    """Return whether _FLUSH has given up waiting. The text is PostgreSQL's response to that script, which psql only prints."""
    return _LATE in psql_output


def check_time(name: str, time_ms: int, status: ArchiveStatus, now_ms: int) -> None:
    """Raise InputError if a database certainly cannot be restored to this time."""
    if time_ms > now_ms:
        now = utc_text(now_ms // 1000 * 1000)
        raise InputError(f"{utc_text(time_ms)} is in the future, for it is {now}: check the time zone, or leave out --time")
    if 0 < time_ms < status.earliest_ms:
        raise InputError(f"the archive of {name} begins at {utc_text(status.earliest_ms)}, after {utc_text(time_ms)}")
