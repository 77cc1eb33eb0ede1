"""Names, finds and starts the workloads that run a submitted job. `retry_s` is how long a change waits out an outage."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import InputError
from loggos.client.admin_api import AdminError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.workloads import FLEET_APPLY, FLEET_SHOW, FLEET_STOP
from loggos.fleet.api.views import Details
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.jobs.records import JobError
from loggos.protocols.api.error_codes import ErrorCode

_NAME_CHARS_MAX: Final = 44  # with a hash and a suffix, this fits the 63 characters of a workload's name
WORKERS_SUFFIX: Final = "-workers"


def workload_name(job: str) -> str:
    """Return the name of the workload that runs a job. It begins with "job", so one grant covers all jobs."""
    if re.fullmatch(r"job_[0-9]+_[0-9]+", job) and len(job) <= _NAME_CHARS_MAX:
        return job
    plain = job.lower().replace(".", "-")[:_NAME_CHARS_MAX]
    is_unambiguous = plain == job and not job.endswith(WORKERS_SUFFIX)
    return f"job-{job}" if is_unambiguous else f"job-{plain}-{hashlib.sha256(job.encode()).hexdigest()[:6]}"


def restart_job(api: FleetClient, job: str, options: Sequence[str], retry_s: float) -> None:
    """Start a submitted job again with its uploaded code. `options` are for `loggos job run`, and override those it had."""
    check_not_running(api, job)
    name = workload_name(job)
    coordinator, workers = find_workload(api, name), find_workload(api, name + WORKERS_SUFFIX)
    has_workers = coordinator is not None and coordinator.spec.needs_port
    if coordinator is None or (has_workers and workers is None):
        raise JobError(f"the fleet has dropped the code of job {job}: resume it with `loggos job submit … --id {job}`")
    replaced = {"--json", *(option.partition("=")[0] for option in options)}
    command = (*(word for word in coordinator.spec.command if word.partition("=")[0] not in replaced), *options)
    specs = [replace(coordinator.spec, command=command), *([workers.spec] if workers and has_workers else [])]
    start_workloads(api, specs, retry_s)


def find_workload(api: FleetClient, name: str) -> Details | None:
    """Return the state of a workload, or None if the fleet has none of that name."""
    try:
        return api.send(FLEET_SHOW(name=name))
    except AdminError as error:
        if error.code is not ErrorCode.NOT_FOUND:
            raise
    return None


def check_not_running(api: FleetClient, job: str) -> None:
    """Raise JobError if the job's workload has an active run."""
    found = find_workload(api, workload_name(job))
    if found is not None and any(run.exit_code is None for run in found.runs):
        raise JobError(f"the job {job} is running: follow it with `loggos fleet logs -f {found.spec.name}`, or kill it")


def start_workloads(api: FleetClient, specs: Sequence[WorkloadSpec], retry_s: float) -> None:
    """Start a run of each workload."""
    for spec in specs:  # applying an unchanged specification starts a run only if the workload is stopped
        if find_workload(api, spec.name) is not None:
            api.send(FLEET_STOP(name=spec.name), retry_s=retry_s)
    apply_workloads(api, specs, retry_s, is_dry_run=False)


def apply_workloads(api: FleetClient, specs: Sequence[WorkloadSpec], retry_s: float, *, is_dry_run: bool) -> None:
    """Submit the workloads. Raises InputError if the fleet refuses one."""
    if is_dry_run:
        submission = api.send_through_election(FLEET_APPLY(specs=tuple(specs), is_dry_run=True))
    else:
        submission = api.send(FLEET_APPLY(specs=tuple(specs)), retry_s=retry_s)
    for refusal in submission.refusals:
        raise InputError(f"--{refusal.key}: {refusal.reason}")
