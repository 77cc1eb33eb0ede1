"""Implements the commands that inspect, kill, remove and prune jobs, using each job's ledger (its stored log of events)."""

from __future__ import annotations

import errno
import json
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple

import msgspec

from loggos.base.plurals import counted
from loggos.base.run_ahead import run_ahead
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.environment import export_job_cluster, export_jobs_directory
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.job.preflight import check_ledger_cluster
from loggos.cli.job.progress import print_counters
from loggos.cli.probe import require_sign_in
from loggos.cli.tables import show
from loggos.jobs.coordinator import clean_up, describe_failure, kill
from loggos.jobs.ledger.cluster import ClusterBackend
from loggos.jobs.ledger.entries import JobStatus
from loggos.jobs.ledger.ledger import Ledger, LedgerBackend, jobs_directory
from loggos.jobs.ledger.local import LocalBackend
from loggos.jobs.pruning import Outcome, prune
from loggos.jobs.records import JobError, JobSpec
from loggos.jobs.replay import replay_task
from loggos.jobs.runner import backend_for
from loggos.jobs.shipping import enter_job_environment
from loggos.jobs.submitted import WORKLOAD_NOTE

_FAILURES_SHOWN = 10  # the limit applies separately to failures and to skipped records


@contextmanager
def open_ledger(job: str, cluster: ClusterChoice, *, is_trusted: bool = False) -> Iterator[Ledger]:
    """Yield a job's ledger (its stored log of events). Raises CommandError if the job or its cluster cannot be found.

    Pass `is_trusted` if the caller will run code or delete paths that the ledger names; it must then be this user's own.
    """
    check_ledger_cluster(job, cluster.hosts, cluster.profile_path)
    with closing(backend_for(job, cluster.hosts, cluster.profile_path)) as backend:
        ledger = Ledger(backend, job, is_trusted=is_trusted)
        if not ledger.length:
            where = f"in the cluster at {backend.cluster}" if backend.cluster else "on this machine"
            error = Situation.NOT_FOUND.error(kind="job", name=job, command="loggos job ls")
            raise CommandError(error.situation, f"{error}; it was looked for {where}")
        if is_trusted:
            _export_cluster_if_submitted(ledger)
        try:
            yield ledger
        except OSError as cause:
            if cause.filename is None and cause.errno in (errno.EPIPE, errno.ENOSPC):
                raise  # writing the output failed
            raise JobError(f"cannot use the work directory of job {job}: {cause}") from None


def _export_cluster_if_submitted(ledger: Ledger) -> None:
    if ledger.backend.cluster and ledger.state.spec.work.startswith("loggos:///"):
        export_job_cluster(ledger.backend.cluster)


class Whereabouts(NamedTuple):
    """The cluster that stores a job's state or would, whether it has any, and whether the job is known to be submitted."""

    cluster: str = ""
    has_started: bool = True
    is_submitted: bool = False


def locate(job: str, cluster: ClusterChoice) -> Whereabouts:
    """Find out whether the fleet must be asked about a job: it was submitted, or it has no state and may wait to be placed."""
    check_ledger_cluster(job, cluster.hosts, cluster.profile_path)
    with closing(backend_for(job, cluster.hosts, cluster.profile_path)) as backend:
        if not isinstance(backend, ClusterBackend):
            return Whereabouts()
        return Whereabouts(backend.cluster, backend.has_entries(job), bool(backend.read_note(job, WORKLOAD_NOTE)))


def enter_directory(spec: JobSpec) -> None:
    """Change to the directory where the job was started, so that its imports and relative paths keep their meaning."""
    export_jobs_directory(jobs_directory())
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


def _summaries(backend: LedgerBackend) -> list[dict[str, Any]]:
    def summarize(job: str) -> dict[str, Any] | None:
        ledger = Ledger(backend, job, is_trusted=False, has_key=False)
        return _summary(ledger) if ledger.length else None

    with closing(backend):
        if isinstance(backend, LocalBackend):
            return list(filter(None, map(summarize, backend.jobs())))
        return list(filter(None, [wait() for _, wait in run_ahead(summarize, backend.jobs())]))


def list_jobs(cluster: ClusterChoice, as_json: bool) -> None:
    """Print the jobs whose state is stored on this machine, and those in the given cluster or else in the one used last."""
    local = LocalBackend()
    used_clusters = list(local.cluster_jobs().values())
    jobs = _summaries(local)
    if cluster.hosts:
        require_sign_in(cluster.hosts, cluster.profile)
        jobs += _summaries(ClusterBackend(cluster.hosts, profile=cluster.profile))
    elif used_clusters:
        try:
            jobs += _summaries(ClusterBackend(used_clusters[-1], connect_s=1, profile=cluster.profile))
        except JobError as error:
            print(f"only this machine's jobs are shown: {error}", file=sys.stderr)
    jobs.sort(key=lambda job: job["began"])
    if as_json:
        print(json.dumps(jobs))
    else:
        columns = "id", "name", "status", "began"
        show("jobs", columns, [[job[name] for name in columns] for job in jobs])


def show_job(job: str, cluster: ClusterChoice, as_json: bool) -> None:
    """Print a job's state, its latest failures and skipped records, and the logs of its tasks."""
    found = locate(job, cluster)
    if not found.has_started:
        from loggos.cli.job import submission

        if submission.show_unstarted(job, cluster.at(found.cluster), as_json):
            return
    with open_ledger(job, cluster) as ledger:
        summary, state = _summary(ledger), ledger.state
    failures = {"failed": state.failures, "skipped": [failure for done in state.all_commits() for failure in done.skipped]}
    logs = dict(log for done in state.all_commits() for log in done.logs)
    if as_json:
        summary["logs"] = logs
        print(json.dumps({**summary, "why": state.why, "counters": state.counters(), **msgspec.to_builtins(failures)}))
        return
    steps = [f"{step['name']}: {step['done']:,} of {counted(step['tasks'], 'task')}" for step in summary.pop("steps")]
    summary |= {"inputs": " ".join(summary["inputs"]), **{f"step {at}": step for at, step in enumerate(steps, 1)}}
    summary |= {"why": state.why.partition("\n")[0]} if state.why else {}
    print(escape_controls("\n".join([f"{name:<12} {value}" for name, value in summary.items()])))
    for kind, entries in failures.items():
        for failure in list(dict.fromkeys(entries))[-_FAILURES_SHOWN:]:
            explanation = describe_failure(failure, job)
            if state.status is JobStatus.SUCCEEDED:  # the last line suggests a replay, which is then pointless
                explanation = explanation.rpartition("\n")[0]
            print(escape_controls(f"\n{kind} in {explanation}"))
    for task, log in logs.items():
        print(escape_controls(f"\nlog of task {task}:\n{log.rstrip()}"))


def show_counters(job: str, cluster: ClusterChoice, as_json: bool) -> None:
    """Print the counters of a job's committed tasks."""
    with open_ledger(job, cluster) as ledger:
        counters = ledger.state.counters()
    if as_json:
        print(json.dumps(counters))
    else:
        print_counters(counters)


def kill_job(job: str, cluster: ClusterChoice) -> None:
    """Kill a job. Its work directory is removed only if this user started the job, since another user could name any path."""
    found = locate(job, cluster)
    if not found.has_started:
        from loggos.cli.job import submission

        if submission.kill_unstarted(job, cluster.at(found.cluster)):
            return
    with open_ledger(job, cluster) as ledger:
        _export_cluster_if_submitted(ledger)
        kill(ledger)
        try:
            clean_up(Ledger(ledger.backend, job).state.spec)
        except JobError:
            print("its work directory is kept, because another user started the job", file=sys.stderr)
    print(f"killed job {job}")


def remove_job(job: str, cluster: ClusterChoice) -> None:
    """Delete the stored state and the work directory of a job. Raises JobError if the job is running."""
    with open_ledger(job, cluster, is_trusted=True) as ledger, closing(LocalBackend()) as local:
        if ledger.backend.has_coordinator(job):
            raise JobError(f"job {job} is running: kill it first")
        if ledger.state.status is JobStatus.RUNNING:  # fence a coordinator that only hangs
            kill(ledger)
        clean_up(ledger.state.spec)
        ledger.backend.delete(job)
        local.delete(job)


def replay(job: str, cluster: ClusterChoice, task: str, use_pdb: bool) -> int:
    """Run one task of a job again in this process, for debugging. Return 1 if it fails, and otherwise 0."""
    with open_ledger(job, cluster, is_trusted=True) as ledger:
        enter_directory(ledger.state.spec)
        failure = replay_task(ledger, task, use_pdb)
    if failure is None:
        print(f"task {task} succeeds: loggos job retry {job}")
        return 0
    print(escape_controls(describe_failure(failure, job).rpartition("\n")[0]))
    return 1


def prune_jobs(cluster: ClusterChoice, age_ms: int, *, all_users: bool, is_dry_run: bool, as_json: bool) -> None:
    """Prune the jobs that `job ls` shows: this machine's, and those in the given cluster or else in the one used last."""
    prune_in = partial(prune, before_ms=int(time.time() * 1000) - age_ms, all_users=all_users, is_dry_run=is_dry_run)
    with closing(LocalBackend()) as local:
        remembered = local.cluster_jobs()
        found = []
        if hosts := cluster.hosts or next(reversed(remembered.values()), ""):
            require_sign_in(hosts, cluster.profile)
            export_job_cluster(hosts)
            with closing(ClusterBackend(hosts, profile=cluster.profile)) as backend:
                for each in prune_in(backend):
                    found.append(each)
                    if each.outcome is Outcome.DELETED and not is_dry_run and remembered.get(each.job) == hosts:
                        local.delete(each.job)
        found += prune_in(local)
    jobs = {outcome: [each.job for each in found if each.outcome is outcome] for outcome in Outcome}
    for each in found:
        if each.warning:
            warn(escape_controls(f"job {each.job}: {each.warning}"))
    lines = [f"{'Would delete' if is_dry_run else 'Deleted'} {job}" for job in jobs[Outcome.DELETED]]
    print(json.dumps(jobs) if as_json else escape_controls("\n".join(lines or ["No job was deleted."])))
    if foreign := len(jobs[Outcome.FOREIGN]):
        warn(f"the old jobs of other users, machines or tasks are kept ({foreign:,}): --all-users deletes them")
    if jobs[Outcome.FAILED]:
        raise CommandError(Situation.REJECTED, "not every job could be deleted: fix the causes above, and prune again")
