"""Turns a task and its specification into the `Launch` for the runner.

`first_launch` has what follows from the rows alone. Launch steps then add what takes time or I/O: code, credentials, an image.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from loggos.base.errors import LoggosError
from loggos.fleet.managed.registry import BUILT_IN, managed_of
from loggos.fleet.rules.early_installs import is_early_install
from loggos.fleet.runner.arguments import expand
from loggos.fleet.runner.interface import Launch, Priority
from loggos.fleet.runner.settings import APPLICATION_PREFIX, HANG_MS, JOBS_PREFIX, TASKS_ACCOUNT, WORKLOADS_PREFIX
from loggos.fleet.specs.workloads import TRIAL, Kind, WorkloadSpec
from loggos.fleet.state.applications import is_release_command
from loggos.fleet.state.table_rows import Task

WARNINGS_PER_LEASE: Final = 15  # an exclusive task gets its stop signal this fraction of its lease before it is killed
_DIGEST_CHARS: Final = 16  # tell apart the owners whose names differ only in characters that an account cannot have

# A step runs after the task's Adopt was committed. It may run again until the runner has the task, and may be cancelled.
LaunchStep = Callable[[Task, WorkloadSpec, Launch], Awaitable[Launch]]


class LaunchError(LoggosError):
    """A launch step cannot prepare a task. The task ends as not started, unless the cause `is_passing` and goes away in time."""

    def __init__(self, message: str, *, is_passing: bool = False) -> None:
        super().__init__(message)
        self.is_passing = is_passing


def account_of(spec: WorkloadSpec, owner: str = "") -> str:
    """Return the runner's account under which the tasks of a workload run.

    `owner` is the user who applied it, or "" on a cluster without users. It matters only outside applications and databases.
    """
    if suffix := managed_of(spec).account_suffix:  # It is isolated like an application's, whose name contains no dot.
        return APPLICATION_PREFIX + spec.acts_as + suffix
    if spec.application:
        return APPLICATION_PREFIX + spec.application
    if spec.acts_as in BUILT_IN:
        return spec.acts_as
    if not owner:
        return TASKS_ACCOUNT
    # Tasks with the owner's rights are kept apart, or breaking into one of the owner's services would yield those rights.
    prefix = JOBS_PREFIX if spec.acts_for_submitter else WORKLOADS_PREFIX
    name = re.sub(r"[^A-Za-z0-9_.-]", "-", owner)
    if name != owner:
        name += "-" + hashlib.sha256(owner.encode()).hexdigest()[:_DIGEST_CHARS]
    return prefix + name


def pool_account_of(database: WorkloadSpec) -> str:
    """Return the runner's account for a database's PgBouncer, which must not be able to read the database's files."""
    return f"{account_of(database)}.pool"


def priority_of(spec: WorkloadSpec) -> Priority:
    """Return a workload's place on a busy machine. A person waits for a session or a release command, and it may hold locks."""
    managed = managed_of(spec)
    if managed.is_database or managed.serves_routes:
        return "critical"
    # A node's trial task is short, and reserves almost no CPU. If other tasks starved it, a good upgrade would be undone.
    if re.fullmatch(TRIAL.format(node=r"\d+"), spec.name):
        return "critical"
    is_interactive = spec.session is not None and not spec.session.is_drill
    is_awaited = is_release_command(spec) or is_early_install(spec)
    return "service" if spec.kind is Kind.SERVICE or is_interactive or is_awaited else "batch"


def first_launch(
    task: Task, spec: WorkloadSpec, owner: str, count: int, node_environment: Mapping[str, str], proxy_port: int
) -> Launch:
    """Return the launch of one of `count` tasks, without a lease. `node_environment` is common to all tasks of the node."""
    is_service = spec.kind is Kind.SERVICE
    managed = managed_of(spec)
    port = spec.port or (proxy_port if managed.has_node_port else 0)
    own = {
        "LOGGOS_TASK": str(task.id),
        "LOGGOS_TASK_NUMBER": str(task.number),
        "LOGGOS_TASK_COUNT": str(count),
        "LOGGOS_WORKLOAD": spec.acts_as,
        "LOGGOS_TOKEN": str(task.token),
    }
    if managed.memory_variable:
        own[managed.memory_variable] = str(spec.resources.memory_mib)
    if spec.session is not None and spec.session.term:
        own["TERM"] = spec.session.term
    if spec.volumes:
        own["LOGGOS_REPLICA"] = str(task.number)
    if task.devices:
        own["CUDA_VISIBLE_DEVICES"] = ",".join(map(str, task.devices))
    environment = {"PYTHONUNBUFFERED": "1", **node_environment, **dict(spec.environment), **own}
    bind_host = {name: value for name, value in environment.items() if name == "LOGGOS_BIND_HOST"}
    return Launch(
        task=task.id,
        name=spec.name,
        account=account_of(spec, owner),
        is_session=spec.session is not None,
        is_unprivileged=managed.is_unprivileged,
        window=spec.session.window if spec.session else (),
        command=tuple(expand(spec.command, bind_host)),  # a runner of 0.15.0 or earlier would not expand it
        arguments=spec.arguments,
        user=spec.user,
        workdir=spec.workdir,
        is_stdin_open=spec.is_stdin_open,
        serves_checks=bool(spec.ready_command or spec.live_command),
        cpu_milli=spec.resources.cpu_milli,
        memory_mib=spec.resources.memory_mib,
        processes_max=spec.resources.processes_max,
        cpu_limit_milli=spec.resources.cpu_limit_milli,
        disk_mib=spec.resources.disk_mib,
        watchdog_ms=HANG_MS if managed.own_command and spec.command == managed.own_command else 0,
        stop_ms=spec.timing.stop_ms,
        stop_signal=spec.stop_signal,
        environment=environment,
        port=port if is_service or spec.needs_port or port else None,
        ports=spec.ports,
        uses=spec.uses,
        priority=priority_of(spec),
        restarts=is_service,
        run_ms=spec.timing.run_ms,
        warning_ms=spec.timing.lease_ms // WARNINGS_PER_LEASE if spec.is_exclusive else 0,
    )
