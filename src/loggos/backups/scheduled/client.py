"""Sets, runs and removes backup schedules through the admin API."""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.backups.capture.endpoints import BACKUP_LIST, BACKUP_NODE
from loggos.backups.messages import BackupError
from loggos.backups.records.drills import Drill, DrillRecord, requested
from loggos.backups.records.endpoints import BACKUP_DESTINATIONS
from loggos.backups.records.schedule import (
    CHECK_S,
    LEASE_S,
    SCHEDULE,
    STATUS,
    Access,
    Failure,
    Schedule,
    Status,
    Step,
    plan,
    row_name,
)
from loggos.backups.records.schedule_health import Destination, failed_checks
from loggos.backups.repository.repository import Repository
from loggos.backups.stores.store import without_credentials
from loggos.base.errors import ConfigError
from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.protocols.api.error_codes import ErrorCode
from loggos.protocols.api.members import MEMBERS_LIST
from loggos.protocols.api.settings import SETTINGS_LIST, SETTINGS_PUT, SETTINGS_REMOVE

_POLL_S_MAX: Final = 2.0  # each call is a sign-in
_ATTEMPTS: Final = 10  # of a compare-and-set
_PATIENCE_S: Final = CHECK_S + LEASE_S  # without any change of the status


def location_of(url: str) -> str:
    """Return `Repository.location` for a URL, without connecting to its store."""
    if not url:
        raise ConfigError("the URL of the backup is empty: name a folder, or a URL such as s3://bucket/loggos")
    is_remote = re.match(r"(?!file:|local:)[^/:]+:", url)
    return without_credentials(url).rstrip("/") if is_remote else Repository(url).location


class ScheduleClient:
    """An administrator's client. Its methods raise BackupError, and the errors of `AdminClient.send`."""

    def __init__(self, api: AdminClient) -> None:
        self._api = api

    def destinations(self) -> list[Destination]:
        """Return what the cluster knows of each location."""
        return self._api.send(BACKUP_DESTINATIONS())

    def try_out(self, schedule: Schedule, access: Access) -> Status:
        """Let every running node check the store, and return their results. Raises BackupError unless one can use it."""
        self._api.send(BACKUP_NODE())  # which a rehearsal refuses
        nodes = {each.node for each in self._api.send(MEMBERS_LIST()) if each.is_connected}
        name = f"trial-{secrets.token_hex(8)}"
        status = Status(location=schedule.location)
        try:
            self._put(name, replace(schedule, is_trial=True), access)
            for status in self._watch(name, schedule.location):
                if nodes <= status.checks.keys():
                    break
        finally:
            for kind in (SCHEDULE, STATUS):
                with suppress(AdminError, ConnectError, OutcomeUnknown):  # the monitors remove what is left
                    self._api.send(SETTINGS_REMOVE(kind=kind, name=name))
        if all(each.error for each in status.checks.values()):
            reasons = failed_checks(status) or "none has reported on it; see `loggos status`"
            raise BackupError(f"the schedule was not set, because no node can use {schedule.location}: {reasons}")
        return status

    def set(self, schedule: Schedule, access: Access, trial: Status, *, is_full: bool = False) -> int:
        """Create or replace the schedule of a location, and request a backup. Return the number of that request."""
        name = row_name(schedule.location)
        exists = any(row["name"] == name for row in self._api.send(SETTINGS_LIST(kind=SCHEDULE)))
        if exists:  # or the former schedule could serve the request
            self._put(name, schedule, access)
        change = lambda status: _requested(replace(status, checks=trial.checks, failures=_kept(status, schedule)), is_full)
        request = self._change(schedule.location, change).requested
        if not exists:  # or its first backup would precede the requested one
            self._put(name, schedule, access)
        return request

    def request(self, location: str, *, is_full: bool = False) -> int:
        """Request a backup, and return the number of the request. Nodes that could not use the store check it again."""
        self._api.send(BACKUP_NODE())

        def change(status: Status) -> Status:
            passed = {node: check for node, check in status.checks.items() if not check.error}
            return _requested(replace(status, checks=passed), is_full)

        return self._change(location, change).requested

    def wait(self, schedule: Schedule, request: int, progress: Callable[[str, int, int], None]) -> Status:
        """Return the status once a requested backup has failed, or has ended together with its verification and prune."""
        status = Status(location=schedule.location)
        for status in self._watch(row_name(schedule.location), schedule.location):
            if status.requested < request:
                raise BackupError(f"the schedule of {schedule.location} was removed meanwhile")
            lease = status.lease
            if lease and lease.total_bytes:
                progress(f"{lease.work} on node {lease.node}", lease.done_bytes, lease.total_bytes)
            elif lease and (lease.notice or lease.request < request):
                progress(lease.notice or f"waiting for the {lease.work} on node {lease.node}", 0, 0)
            now_ms = time.time_ns() // 1_000_000
            step, _ = plan(schedule, status, now_ms)
            has_failed = any(each.retry_ms for each in status.failures.values())
            if status.served >= request and (has_failed or step in (Step.BACKUP, Step.DRILL)):
                return status
        reasons = failed_checks(status) or "see `loggos status`"
        raise BackupError(f"no node has worked on the backup for {_PATIENCE_S:.0f} s, and it stays due: {reasons}")

    def drill(self, location: str, databases: Sequence[str], progress: Callable[[str, int, int], None]) -> dict[str, Drill]:
        """Let the nodes drill these databases, and return the first result for each."""
        if not databases:
            return {}
        now_ms = time.time_ns() // 1_000_000

        def change(status: Status) -> Status:
            records = {name: requested(status.drills.get(name, DrillRecord()), now_ms) for name in databases}
            return replace(status, drills=status.drills | records)

        before = self._change(location, change).drills
        results: dict[str, Drill] = {}
        status = Status(location=location)
        for status in self._watch(row_name(location), location):
            if lease := status.lease:
                step = f"{lease.drill}: {lease.phase or 'preparing'}" if lease.drill else f"waiting for the {lease.step} step"
                progress(lease.notice or step, lease.done_bytes, lease.total_bytes)
            for name in databases:
                if (record := status.drills.get(name)) is None:
                    results.setdefault(name, Drill("", now_ms, "the newest backup does not have it"))
                elif record.latest is not None and record.latest != before[name].latest:
                    results.setdefault(name, record.latest)
            if len(results) == len(databases):
                return results
        reasons = failed_checks(status) or "see `loggos status`"
        raise BackupError(f"no node has worked on the drill for {_PATIENCE_S:.0f} s, and it stays due: {reasons}")

    def remove(self, location: str) -> None:
        """Remove a schedule with its credentials, and end its problems."""
        self._api.send(SETTINGS_REMOVE(kind=SCHEDULE, name=row_name(location)))
        self.dismiss(location)

    def dismiss(self, location: str) -> None:
        """End the problems and the metrics of a location, until it is used again."""
        began_ms = [row.began_wall_ms for row in self._api.send(BACKUP_LIST()) if row.location == location]
        self._change(location, lambda _: Status(location=location, dismissed_ms=max(began_ms, default=0)))

    def _put(self, name: str, schedule: Schedule, access: Access) -> None:
        self._api.send(SETTINGS_PUT(kind=SCHEDULE, name=name, value=schedule, secret=msgspec.json.encode(access).decode()))

    def _status(self, name: str, location: str) -> tuple[Status, int]:
        for row in self._api.send(SETTINGS_LIST(kind=STATUS)):
            if row["name"] == name:
                return msgspec.convert(row["value"], Status, str_keys=True), row["version"]
        return Status(location=location), 0

    def _change(self, location: str, change: Callable[[Status], Status], attempts: int = _ATTEMPTS) -> Status:
        status, version = self._status(row_name(location), location)
        status = change(status)
        try:
            self._api.send(SETTINGS_PUT(kind=STATUS, name=row_name(location), value=status, expected=version))
        except AdminError as error:
            if error.code is not ErrorCode.CONFLICT or attempts == 1:
                raise
            return self._change(location, change, attempts - 1)
        return status

    def _watch(self, name: str, location: str) -> Iterator[Status]:
        """Yield a status whenever it has changed, also across elections, until it has stopped changing."""
        seen = 0
        began_s = time.monotonic()
        changed_s = began_s
        while time.monotonic() - changed_s < _PATIENCE_S:
            time.sleep(min(0.2 + (time.monotonic() - began_s) / 20, _POLL_S_MAX))
            with suppress(ConnectError, OutcomeUnknown):
                status, version = self._status(name, location)
                if version > seen:
                    seen = version
                    changed_s = time.monotonic()
                    yield status


def _requested(status: Status, is_full: bool) -> Status:
    return replace(status, requested=status.requested + 1, wants_full=status.wants_full or is_full)


def _kept(status: Status, schedule: Schedule) -> dict[Step, Failure]:
    """Return the failures of the steps that the schedule has."""
    return {step: each for step, each in status.failures.items() if schedule.keep or step is not Step.PRUNE}
