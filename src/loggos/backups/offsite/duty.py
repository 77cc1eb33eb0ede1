"""The monitor's duty that keeps each schedule's store up to date. It runs on every node, beside the schedule's own steps.

A node claims tasks in the `Progress` by compare-and-set, and renews that while they run. Any other node takes over a claim that
has stopped changing. The claim only saves work, for two nodes would write the same files.
"""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.backups.offsite.endpoints import Source, Survey
from loggos.backups.offsite.job import Job, JobProcess, TaskReport
from loggos.backups.offsite.status import OFFSITE, Progress, Task, due_tasks, safe_ms
from loggos.backups.records.schedule import HOUR_MS, SCHEDULE, STATUS, Access, Failure, Schedule, Status
from loggos.client.admin_api import AdminError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.fleet.managed.postgres.rules import LEADER_TTL_S
from loggos.operations.monitor.context import CALL_TIMEOUT_S, DutyContext, Setting

logger = logging.getLogger("loggos.operations.offsite.duty")

_TICK_S: Final = 3.0
_TICK_S_MIN: Final = 0.5  # while a task runs, and at any speed of the monitor
_TICKS_WITHOUT_DATABASES: Final = 10
_CLAIM_S: Final = 30.0
_CLAIM_S_MIN: Final = 10.0  # at any speed of the monitor
_RETRY_S: Final = 10.0  # doubles with each failure
_DOUBLINGS_MAX: Final = {Task.SHIP: 2, Task.INTERIM: 5}
_SHIP_PATIENCE_S: Final = 300.0
_SAMPLES_MAX: Final = 1_200  # an hour of a busy database
_LSN_AGE_MS: Final = 2_000  # Patroni records the primary's position once a second
_LEADER_LOCK_MS: Final = 1_000 * LEADER_TTL_S
_IDLE_RECORD_MS: Final = 30_000  # between two records that an idle database is still safe
_CHECK_STORE_S: Final = 300.0  # between two listings of the store, which providers charge for
_NOT_DONE: Final = (AdminError, ConnectError, OutcomeUnknown)


def run(context: DutyContext) -> None:
    """Serve all schedules until the monitor stops."""
    workers: dict[str, _Worker] = {}
    samples: dict[int, dict[int, int]] = {}
    wait_s = 0.0
    try:
        while context.wait(wait_s):
            settings = {each.name: each for each in context.settings(SCHEDULE) if not each.value.get("is_trial")}
            for name in [name for name, worker in workers.items() if not worker.serves(settings.get(name))]:
                workers.pop(name).stop()
            for name in settings.keys() - workers.keys():
                workers[name] = _Worker(context, settings[name], samples)
            wait_s = context.scaled(_TICK_S)
            with suppress(*_NOT_DONE):  # There is no quorum, or another node was faster. The next tick tries again.
                for name in {each.name for each in context.settings(OFFSITE)}.difference(settings):
                    context.remove(OFFSITE, name)
                now_ms = time.time_ns() // 1_000_000
                survey = msgspec.convert(context.admin.call("backup/survey", timeout_s=CALL_TIMEOUT_S), Survey)
                _add_samples(samples, survey, now_ms)
                for worker in workers.values():
                    worker.tick(survey, now_ms)
                wait_s *= 1 if survey.sources else _TICKS_WITHOUT_DATABASES
            wait_s = _TICK_S_MIN if any(worker.processes for worker in workers.values()) else max(wait_s, _TICK_S_MIN)
    finally:
        for worker in workers.values():
            worker.stop()


def last_valid_ms(source: Source, now_ms: int) -> int:
    """Return the last time at which a primary is known to have been at `source.lsn`.

    A record that does not change shows either an idle primary or a Patroni that hangs, until its leader lock expires.
    """
    if not source.is_running:
        return now_ms - _LSN_AGE_MS
    return max(source.recorded_ms, now_ms - _LEADER_LOCK_MS) - _LSN_AGE_MS


def _add_samples(samples: dict[int, dict[int, int]], survey: Survey, now_ms: int) -> None:
    for folder in samples.keys() - {source.folder for source in survey.sources}:
        del samples[folder]
    for source in survey.sources:
        seen = samples.setdefault(source.folder, {})
        seen[source.lsn] = last_valid_ms(source, now_ms)
        if len(seen) > _SAMPLES_MAX:
            del seen[next(iter(seen))]


def merged(progress: Progress, task: Task, report: TaskReport) -> Progress:
    """Return the progress with what a task has achieved, while the other task may have achieved more."""
    databases = dict(progress.databases)
    for name, done in report.progress.databases.items():
        present = databases.get(name)
        if present is None or present.folder != done.folder:
            databases |= {name: done} if task is Task.INTERIM else {}
            continue
        # An interim backup that does not lead past a gap leaves it as it is.
        is_further = done.segment > present.segment or (task is Task.SHIP and done.segment == present.segment)
        if is_further:
            present = replace(present, segment=done.segment, gap_at=done.gap_at, safe_ms=max(done.safe_ms, present.safe_ms))
        if task is Task.INTERIM:
            databases[name] = replace(present, revision=done.revision, chance=done.chance)
        else:
            databases[name] = replace(present, judged=done.judged, obstacle=done.obstacle)
    progress = replace(progress, databases=databases)
    if report.has_checked_store:
        progress = replace(progress, rival=report.progress.rival)
    if task is Task.INTERIM and not report.error:
        progress = replace(progress, files=report.progress.files)
    return progress


class StoreChecks:
    """Decides when shipping also checks the store: at first, after trouble, and `interval_s` after a check if files followed."""

    def __init__(self, interval_s: float) -> None:
        self.key_id: bytes | None = None
        self._interval_s = interval_s
        self._checked_s = 0.0
        self._has_unchecked_files = False

    def is_due(self, now_s: float) -> bool:
        """Return whether the store must be checked even if there is nothing to ship."""
        return self._has_unchecked_files and now_s - self._checked_s >= self._interval_s

    def begin(self, now_s: float) -> bool:
        """Record that shipping begins, and return whether it checks the store."""
        is_checking = self.key_id is None or now_s - self._checked_s >= self._interval_s
        if is_checking:
            self._checked_s = now_s
        self._has_unchecked_files = not is_checking
        return is_checking

    def end(self, report: TaskReport) -> None:
        """Record how shipping has ended. A failure has no key, and another cluster may have changed it."""
        self.key_id = None if report.progress.rival else report.key_id


class _Worker:
    """This node's part in one schedule. Its methods raise the errors of `AdminClient.call`."""

    def __init__(self, context: DutyContext, setting: Setting, samples: dict[int, dict[int, int]]) -> None:
        self.processes: dict[Task, JobProcess] = {}
        self._context = context
        self._setting = setting
        self._samples = samples
        self._schedule = msgspec.convert(setting.value, Schedule)
        self._fresh = Progress(cluster_id=context.cluster_id, schedule_ms=self._schedule.created_ms)
        self._stored = Progress()
        self._version = 0
        self._changed_s = time.monotonic()
        self._settled_s = self._changed_s  # the last time at which no task was waiting for a node
        self._postponed_s: dict[Task, float] = {}
        self._checks = StoreChecks(context.scaled(_CHECK_STORE_S))

    def serves(self, setting: Setting | None) -> bool:
        """Return whether `setting` still is this worker's schedule."""
        return setting is not None and (setting.value, setting.secret) == (self._setting.value, self._setting.secret)

    def stop(self) -> None:
        """End the running tasks."""
        while self.processes:
            self.processes.popitem()[1].stop()

    def tick(self, survey: Survey, now_ms: int) -> None:
        """Record what has ended, and start what is due."""
        context = self._context
        for row in context.settings(OFFSITE):
            if row.name == self._setting.name and row.version > self._version:
                self._adopt(msgspec.convert(row.value, Progress), row.version)
        progress = self._stored
        if (progress.cluster_id, progress.schedule_ms) != (self._fresh.cluster_id, self._fresh.schedule_ms):
            progress = self._fresh
        unchanged_s = time.monotonic() - self._changed_s
        if progress.node != context.node:
            self.stop()
            if progress.running and unchanged_s < max(context.scaled(_CLAIM_S), _CLAIM_S_MIN):
                self._settled_s = time.monotonic()
                return
        patience_s = {Task.SHIP: _SHIP_PATIENCE_S, Task.INTERIM: self._schedule.stall_ms / 1000}
        ended = {task: report for task, each in self.processes.items() if (report := each.report(patience_s[task]))}
        for task, report in ended.items():
            progress = self._recorded(progress, task, report, now_ms)
        progress = self._refreshed(progress, survey)
        # After a task, the survey may be older than what that task has done.
        due = [] if ended else self._due(survey, progress, now_ms)
        running = tuple(sorted({*self.processes, *due}.difference(ended)))
        if running != progress.running or (
            running and (progress.node != context.node or unchanged_s > context.scaled(_CLAIM_S / 4))
        ):
            progress = replace(progress, node=context.node, running=running, renewed_ms=now_ms)
        if progress != self._stored:
            self._adopt(progress, context.put(OFFSITE, self._setting.name, progress, self._version))
        for task in ended:
            del self.processes[task]
        if Task.SHIP in ended:
            self._checks.end(ended[Task.SHIP])
        for task in due:
            self.processes[task] = JobProcess(self._job(task))

    def _adopt(self, progress: Progress, version: int) -> None:
        self._stored = progress
        self._version = version
        self._changed_s = time.monotonic()

    def _refreshed(self, progress: Progress, survey: Survey) -> Progress:
        """Forget the databases that are gone, and advance the time up to which the idle ones are safe."""
        sources = {source.database: source for source in survey.sources}
        databases = {name: shipped for name, shipped in progress.databases.items() if name in sources}
        for name, shipped in databases.items():
            until_ms = safe_ms(self._samples.get(shipped.folder, {}), shipped.segment)
            if until_ms > shipped.safe_ms + _IDLE_RECORD_MS and not sources[name].has_left(shipped.segment):
                databases[name] = replace(shipped, safe_ms=until_ms)
        return replace(progress, databases=databases)

    def _due(self, survey: Survey, progress: Progress, now_ms: int) -> list[Task]:
        context = self._context
        now_s = time.monotonic()
        due = due_tasks(survey, progress, self._schedule.location, now_ms, context.scaled(HOUR_MS))
        if Task.SHIP not in due and Task.SHIP not in progress.failures and self._checks.is_due(now_s):
            due.append(Task.SHIP)
        if not due:
            self._settled_s = now_s
        # A check may be a day old, so a node whose check has failed still does what no other node begins.
        is_left = now_s - self._settled_s > max(context.scaled(_CLAIM_S), _CLAIM_S_MIN)
        if self._setting.error or not (self._has_passed_check() or is_left):
            return []
        return [task for task in due if task not in self.processes and now_s >= self._postponed_s.get(task, 0)]

    def _has_passed_check(self) -> bool:
        rows = (each.value for each in self._context.settings(STATUS) if each.name == self._setting.name)
        checks = (msgspec.convert(value, Status, str_keys=True).checks.get(self._context.node) for value in rows)
        return any(check is not None and not check.error for check in checks)

    def _recorded(self, progress: Progress, task: Task, report: TaskReport, now_ms: int) -> Progress:
        context = self._context
        if report.is_postponed:
            self._postponed_s[task] = time.monotonic() + context.scaled(_RETRY_S)
            first = progress.failures.get(task) or Failure(report.error, now_ms, now_ms, count=0, node=context.node)
            return replace(progress, failures=progress.failures | {task: replace(first, retry_ms=now_ms)})
        failures = dict(progress.failures)
        count = earlier.count if (earlier := failures.pop(task, None)) else 0
        if report.error:
            logger.warning("off-site task failed", {"task": task, "location": self._schedule.location, "reason": report.error})
            delay_s = context.scaled(_RETRY_S * 2 ** min(count, _DOUBLINGS_MAX[task]))
            failures[task] = Failure(report.error, now_ms, now_ms + round(1_000 * delay_s), count + 1, context.node)
            self._postponed_s[task] = time.monotonic() + delay_s + context.scaled(2 * _TICK_S)  # Another node tries first.
        return replace(merged(progress, task, report), failures=failures)

    def _job(self, task: Task) -> Job:
        context = self._context
        access = msgspec.json.decode(self._setting.secret, type=Access)
        admin = (context.admin.consoles, context.admin.profile, context.view.assignment.authorization)
        samples = {folder: dict(seen) for folder, seen in self._samples.items()}
        job = Job(task, self._schedule, access, self._stored, samples, *admin, context.config.security.secrets)
        if task is not Task.SHIP or self._stored.rival or Task.SHIP in self._stored.failures:  # which another node may have found
            return job
        return replace(job, key_id=self._checks.key_id, checks_store=self._checks.begin(time.monotonic()))
