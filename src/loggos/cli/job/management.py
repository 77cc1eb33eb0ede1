"""Implements the job commands that inspect, kill and remove jobs, using their ledgers."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from typing import Any

import msgspec

from loggos.cli.job.progress import escape_controls, print_counters
from loggos.cli.tables import show
from loggos.jobs.coordinator import clean_up, describe_failure, kill
from loggos.jobs.ledger.cluster import ClusterBackend
from loggos.jobs.ledger.entries import JobStatus
from loggos.jobs.ledger.ledger import Ledger, LedgerBackend, jobs_directory
from loggos.jobs.ledger.local import LocalBackend
from loggos.jobs.records import JobError, JobSpec
from loggos.jobs.replay import replay_task
from loggos.jobs.runner import backend_for
from loggos.jobs.shipping import enter_job_environment

_FAILURES_SHOWN = 10  # the limit applies separately to failures and to skipped records


@contextmanager
def open_ledger(job: str, cluster: str, *, is_trusted: bool = False) -> Iterator[Ledger]:
    """Yield the ledger of a job. Raises CommandError if there is no such job, or its cluster cannot be reached."""
    with closing(backend_for(job, cluster)) as book:
        if not (ledger := Ledger(book, job, is_trusted=is_trusted)).length:
            where = f"in the cluster at {book.cluster}" if book.cluster else "on this machine"
            raise JobError(f"there is no job {job} {where}: see `loggos job ls`, or name its --cluster")
        try:
            yield ledger
        except OSError as error:
            raise JobError(f"the folder of the job {job} cannot be used: {error}") from None


def enter_directory(spec: JobSpec) -> None:
    """Change to the directory where the job was started, so that its imports and relative paths keep their meaning."""
    os.environ["LOGGOS_JOBS"] = str(jobs_directory())  # made absolute before the working directory changes
    enter_job_environment(spec.directory, spec.import_paths)


def _summary(ledger: Ledger) -> dict[str, Any]:
    state, spec = ledger.state, ledger.state.spec
    is_interrupted = state.status in (JobStatus.RUNNING, JobStatus.PUBLISHING) and not ledger.backend.has_coordinator(ledger.job)
    steps = [
        dict(zip(("name", "done", "tasks"), (plan.name, *state.progress(at)), strict=True)) for at, plan in state.plans.items()
    ]
    return {
        "id": ledger.job, "name": spec.name, "status": "interrupted" if is_interrupted else state.status.value,
        "began": f"{datetime.fromtimestamp(state.began_ms / 1000):%Y-%m-%d %H:%M:%S}", "coordinator": state.claim.by,
        "inputs": spec.inputs, "output": spec.output, "attempts": state.attempts, "steps": steps,
    }  # fmt: skip


def _summaries(book: LedgerBackend) -> list[dict[str, Any]]:
    with closing(book):
        return [_summary(ledger) for job in book.jobs() if (ledger := Ledger(book, job, is_trusted=False)).length]


def list_jobs(cluster: str, as_json: bool) -> None:
    """Print the jobs of this machine, and those of the given cluster or else of the one used last."""
    local = LocalBackend()
    used, jobs = list(local.cluster_jobs().values()), _summaries(local)
    try:
        jobs += (
            _summaries(ClusterBackend(cluster)) if cluster else _summaries(ClusterBackend(used[-1], connect_s=1)) if used else []
        )
    except JobError as error:
        if cluster:
            raise
        print(f"only this machine's jobs are shown: {error}", file=sys.stderr)
    jobs.sort(key=lambda job: job["began"])
    columns = "id", "name", "status", "began"
    print(json.dumps(jobs)) if as_json else show(
        "jobs", columns, [[escape_controls(job[name]) for name in columns] for job in jobs]
    )


def show_job(job: str, cluster: str, as_json: bool) -> None:
    """Print a job's state, its latest failures and skipped records, and the logs of its tasks."""
    with open_ledger(job, cluster) as ledger:
        summary, state = _summary(ledger), ledger.state
    failures = {"failed": state.failures, "skipped": [failure for done in state.all_commits() for failure in done.skipped]}
    logs = dict(log for done in state.all_commits() for log in done.logs)
    if as_json:
        summary["logs"] = logs
        print(json.dumps({**summary, "why": state.why, "counters": state.counters(), **msgspec.to_builtins(failures)}))
        return
    steps = ["{name}: {done:,} of {tasks:,} tasks".format_map(step) for step in summary.pop("steps")]
    summary |= {"inputs": " ".join(summary["inputs"]), **{f"step {at}": step for at, step in enumerate(steps, 1)}}
    summary |= {"why": state.why.partition("\n")[0]} if state.why else {}
    print(escape_controls("\n".join([f"{name:<12} {value}" for name, value in summary.items()])))
    for what, those in failures.items():
        for failure in list(dict.fromkeys(those))[-_FAILURES_SHOWN:]:
            explanation = describe_failure(failure, job)
            print(
                escape_controls(
                    f"\n{what} in " + (explanation.rpartition("\n")[0] if state.status is JobStatus.SUCCEEDED else explanation)
                )
            )
    for task, log in logs.items():
        print(escape_controls(f"\nlog of task {task}:\n{log.rstrip()}"))


def show_counters(job: str, cluster: str, as_json: bool) -> None:
    """Print the counters of a job's committed tasks."""
    with open_ledger(job, cluster) as ledger:
        print(json.dumps(ledger.state.counters())) if as_json else print_counters(ledger.state.counters())


def kill_job(job: str, cluster: str) -> None:
    """Kill a job. Its work directory is removed only if this user wrote the ledger, since the ledger names that directory."""
    with open_ledger(job, cluster) as ledger:
        kill(ledger)
        try:
            clean_up(Ledger(ledger.backend, job).state.spec)
        except JobError:
            print("its folder is left to whoever started it", file=sys.stderr)
    print(f"{job} is killed")


def remove_job(job: str, cluster: str) -> None:
    """Delete the ledger and the work directory of a job. Raises JobError if the job is running."""
    with open_ledger(job, cluster, is_trusted=True) as ledger, closing(LocalBackend()) as local:
        if ledger.backend.has_coordinator(job):
            raise JobError(f"the job {job} runs: kill it first")
        if ledger.state.status is JobStatus.RUNNING:  # fence a coordinator that only hangs
            kill(ledger)
        clean_up(ledger.state.spec)
        ledger.backend.delete(job)
        local.delete(job)


def replay(job: str, cluster: str, task: str, use_pdb: bool) -> int:
    """Run one task in this process. Return 1 if it fails, and otherwise 0."""
    with open_ledger(job, cluster, is_trusted=True) as ledger:
        enter_directory(ledger.state.spec)
        failure = replay_task(ledger, task, use_pdb)
    print(
        escape_controls(describe_failure(failure, job).rpartition("\n")[0])
        if failure
        else f"task {task} succeeds: loggos job retry {job}"
    )
    return int(failure is not None)
