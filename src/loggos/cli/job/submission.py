"""Runs a job on the cluster: as a temporary batch task whose command is `loggos job run`, and optionally with Dask workers.

The fleet replaces a task that is lost, and its successor resumes from the job's ledger. A task that fails is not repeated.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError, LoggosError
from loggos.base.users import hadoop_user
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import ExitCode, warn
from loggos.cli.fleet.output import OUTAGE_S
from loggos.cli.fleet.run import follow_run, parsed
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.deployment.workloads.job_workloads import (
    WORKERS_SUFFIX,
    apply_workloads,
    check_not_running,
    find_workload,
    restart_job,
    start_workloads,
    workload_name,
)
from loggos.fleet.api.endpoints.secrets import SECRET_REMOVE, SECRET_SET
from loggos.fleet.api.endpoints.workloads import FLEET_STOP
from loggos.fleet.api.views import Details
from loggos.fleet.fleet_file import values
from loggos.fleet.fleet_file.workload import default_resources, default_timing
from loggos.fleet.specs.workloads import Kind, LabelConstraint, SecretRef, Timing, WorkloadSpec
from loggos.jobs.ledger.ledger import job_key
from loggos.jobs.ledger.local import LocalBackend
from loggos.jobs.records import JobError
from loggos.jobs.runner import check_id
from loggos.jobs.submitted import JOB_VARIABLE, KEY_VARIABLE

OVERHEAD_MIB: Final = 192  # of a task's memory, for the coordinator or the Dask worker; the attempts share the rest
ATTEMPT_MIB_MIN: Final = 128  # a worker process needs about half of this before it has read any input
SCHEDULER_CPU_MILLI: Final = 100  # of a coordinator that leaves all attempts to workers
SCHEDULER_MIB: Final = 512
WORKER_RETRIES: Final = 10  # of a worker's task that fails, as when it is killed for its memory
_KEY: Final = "-key"
_PYTHON: Final = ("python", "-P", "-m", "loggos")  # -P, so that a file of the job's folder cannot hide a standard module


def portable_url(url: str, cluster: str) -> str:
    """Return a job's URL in a form that means the same on every node. Raises InputError for a path on this machine."""
    scheme, has_scheme, rest = url.partition("://")
    if not has_scheme or scheme == "memory":
        advice = "copy it with `loggos fs put` and name it as loggos:///PATH, or write file:///PATH if all nodes share it"
        raise InputError(f"{url} is a path on this machine, but the job runs on any node: {advice}")
    hosts, _, path = rest.partition("/")
    is_own = scheme == "loggos" and not set(hosts.split(",")).isdisjoint(cluster.partition("/")[0].split(","))
    return f"loggos:///{path}" if is_own else url


def run_options(**given: object) -> list[str]:
    """Return the options of `loggos job run` that have these values. A list is a repeated option, and None is left out."""
    words = []
    for name, value in given.items():
        option = name.replace("_", "-")
        if isinstance(value, bool):
            words.append(f"--{option}" if value else f"--no-{option}")
        elif value is not None:
            words += [f"--{option}={each}" for each in (value if isinstance(value, list) else [value])]
    return words


def code_reference(job: str, folder: Path | None) -> tuple[str, Path | None]:
    """Return the reference FILE.py:NAME relative to the folder that is uploaded, and that folder. Raises InputError."""
    if job == "sort":
        return job, None
    file, colon, name = (job, "", "") if os.path.isfile(job) else job.rpartition(":")
    if not os.path.isfile(file):
        raise InputError(f"there is no file {file or job}: name a job as FILE.py:NAME")
    path = Path(os.path.abspath(file))
    root = Path(os.path.abspath(folder)) if folder else path.parent
    while folder is None and (root / "__init__.py").is_file() and root != root.parent:  # its package must be importable
        root = root.parent
    if not path.is_relative_to(root):
        raise InputError(f"{file} is not in the folder {folder} that is uploaded: name another --folder")
    return f"./{path.relative_to(root)}{colon}{name}", root


@dataclass(frozen=True, slots=True)
class Reservation:
    """Where a job runs. `cpu_milli` and `memory_mib` are those of its one task, or with `workers` of each of those."""

    cpu_milli: int
    memory_mib: int
    workers: int
    timing: Timing
    queue: str = ""
    priority: int = 0
    constraints: tuple[LabelConstraint, ...] = ()

    @classmethod
    def parse(
        cls, cpu: str, memory_mib: int, workers: int, queue: str, priority: int, constraints: Sequence[str], replace_ms: int
    ) -> Reservation:
        """Return the reservation that the options of `loggos job submit` describe. Raises InputError."""
        return cls(
            parsed("--cpu", values.parse_cpu, cpu),
            memory_mib,
            workers,
            replace(default_timing(), replace_ms=replace_ms),
            queue,
            priority,
            tuple(parsed("--constraint", values.parse_constraint, each) for each in constraints),
        )

    @property
    def slots(self) -> int:
        """The attempts that one task runs at a time: one for each whole core."""
        return max(self.cpu_milli // 1000, 1)

    @property
    def attempt_mib(self) -> int:
        """The memory limit of one attempt."""
        return (self.memory_mib - OVERHEAD_MIB) // self.slots


def job_specs(job: str, code: str, options: Sequence[str], room: Reservation) -> list[WorkloadSpec]:
    """Return the coordinator's specification, and the workers' if there are any. `options` are for `loggos job run`."""
    if room.attempt_mib < ATTEMPT_MIB_MIN:
        raise InputError(f"--memory: with this --cpu a job needs at least {OVERHEAD_MIB + room.slots * ATTEMPT_MIB_MIN}MiB")
    name = workload_name(job)
    engine = ("--engine=fleet",) if room.workers else (f"--workers={room.slots}",)
    coordinator = WorkloadSpec(
        name=name,
        kind=Kind.TASK,
        command=(*_PYTHON, "job", "run", code, f"--id={job}", *engine, f"--memory-mb={room.attempt_mib}", *options),
        resources=replace(default_resources(), cpu_milli=room.cpu_milli, memory_mib=room.memory_mib),
        timing=room.timing,
        count=1,
        environment=(("HADOOP_USER_NAME", hadoop_user()), (JOB_VARIABLE, job), (KEY_VARIABLE, name + _KEY)),
        secrets=(SecretRef(name + _KEY),),
        queue=room.queue,
        priority=room.priority,
        constraints=room.constraints,
        is_temporary=True,
        is_run_as_submitter=True,
    )
    if not room.workers:
        return [coordinator]
    command = (*_PYTHON, "job", "worker", code, f"--threads={room.slots}", f"--memory-mb={room.memory_mib}")
    workers = replace(
        coordinator, name=name + WORKERS_SUFFIX, command=command, count=room.workers, retries=WORKER_RETRIES, parent=name
    )
    small = replace(default_resources(), cpu_milli=SCHEDULER_CPU_MILLI, memory_mib=SCHEDULER_MIB)
    # The workers have the lower priority, so that they cannot keep their own coordinator from being placed.
    return [
        replace(coordinator, resources=small, needs_port=True),
        replace(workers, priority=room.priority - 1, needs_port=True),
    ]


def submit(api: FleetClient, job: str, specs: Sequence[WorkloadSpec], folder: Path | None) -> None:
    """Upload the job's folder, store its key, and start it. A job that has run before continues from its ledger."""
    from loggos.deployment.artifacts.uploads import upload_folder

    check_id(job)
    with closing(LocalBackend()) as local:
        if job in local.jobs():
            raise JobError(f"the job {job} has its state on this machine: choose another --id, or run `loggos job rm {job}`")
    check_not_running(api, job)
    # A refusal should come before the upload.
    apply_workloads(api, [replace(spec, secrets=()) for spec in specs], OUTAGE_S, is_dry_run=True)
    code = upload_folder(folder, api, report=warn) if folder is not None else None
    secret = specs[0].secrets[0].name
    api.send(SECRET_SET(name=secret, value=job_key(job), is_temporary=True), retry_s=OUTAGE_S)
    with closing(LocalBackend()) as local:
        local.remember_cluster(job, api.cluster)
    try:
        start_workloads(api, [replace(spec, code=code) for spec in specs], OUTAGE_S)
    except (AdminError, InputError):
        with suppress(LoggosError):
            api.send(SECRET_REMOVE(name=secret))
        raise


def retry(job: str, cluster: ClusterChoice, options: Sequence[str]) -> int:
    """Run a submitted job again with the code that it was submitted with, and return the exit code.

    `options` are for `loggos job run`, and override those that it had.
    """
    with FleetClient(cluster.hosts, cluster.profile) as api:
        restart_job(api, job, options, OUTAGE_S)
        return follow(api, job)


def follow(api: FleetClient, job: str, *, is_detached: bool = False, as_json: bool = False) -> int:
    """Print a submitted job's output until it ends, or with `is_detached` only its id. Return the exit code."""
    name = workload_name(job)
    if is_detached:
        print(json.dumps({"id": job, "workload": name}) if as_json else job)
        return ExitCode.OK
    try:
        return ExitCode.FAILED if follow_run(api, name) else ExitCode.OK
    except KeyboardInterrupt:
        warn(f"the job continues: see `loggos job show {job}`, or stop it with `loggos job kill {job}`")
        return ExitCode.INTERRUPTED


def find_unstarted(job: str, cluster: ClusterChoice) -> Details | None:
    """Return the workload of a job that has no ledger, or None if it was not submitted, or the cluster serves no fleet."""
    with suppress(LoggosError), FleetClient(cluster.hosts, cluster.profile) as api:
        return find_workload(api, workload_name(job))
    return None


def show_unstarted(job: str, cluster: ClusterChoice, as_json: bool) -> bool:
    """Print why a submitted job has not started. Return False if there is no such job."""
    if (details := find_unstarted(job, cluster)) is None:
        return False
    status = details.status
    why = " ".join(finding.what for finding in status.findings)
    summary = {"id": job, "status": "pending" if status.state == "running" else status.state, "workload": status.name, "why": why}
    if as_json:
        print(json.dumps(summary))
    else:
        print(escape_controls("\n".join(f"{name:<12} {value}" for name, value in summary.items() if value)))
        print(f"\nIt has not started. See `loggos fleet why {status.name}` and `loggos fleet logs {status.name}`.")
    return True


def kill_unstarted(job: str, cluster: ClusterChoice) -> bool:
    """Stop a submitted job that has not started. Return False if there is no such job."""
    if (details := find_unstarted(job, cluster)) is None:
        return False
    with FleetClient(cluster.hosts, cluster.profile) as api:
        api.send(FLEET_STOP(name=details.spec.name), retry_s=OUTAGE_S)
    print(f"killed job {job} before it started")
    return True
