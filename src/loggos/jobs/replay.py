"""Runs one task of a job again in this process, with the current code, for debugging. It commits nothing and skips no record."""

from __future__ import annotations

from msgspec.structs import replace

from loggos.jobs.attempt import Attempt
from loggos.jobs.coordinator import step_instances
from loggos.jobs.ledger.entries import JobStatus
from loggos.jobs.ledger.ledger import Ledger
from loggos.jobs.loader import load_job
from loggos.jobs.records import MAP, REDUCE, AttemptFailure, JobError
from loggos.jobs.task_planner import TaskPlanner


def replay_task(ledger: Ledger, name: str, use_pdb: bool = False) -> AttemptFailure | None:
    """Run the task `name` of a failed or running job again in this process, and return its failure, or None if it succeeds.

    The task must belong to the job's current step. With `use_pdb`, a failure opens the debugger.
    """
    state = ledger.state
    if state.status in (JobStatus.SUCCEEDED, JobStatus.KILLED) or not state.plans:
        raise JobError(f"the job {ledger.job} has no stored tasks: only a failed or running job can be replayed")
    planner = TaskPlanner(ledger, replace(state.spec, settings=replace(state.spec.settings, skip=0)))
    instance = next(
        (each for each in step_instances(load_job(state.spec.code).stages_to_run, ledger) if each.number == max(state.plans)),
        None,
    )
    tasks = {task.name: task for kind in (MAP, REDUCE) for task in planner.tasks(instance, kind)} if instance else {}
    if instance is None or name not in tasks:
        raise JobError(f"the job's current step has no task {name}: `loggos job show {ledger.job}` names those that failed")
    if tasks[name].kind == REDUCE and len(state.commits_of(instance.number, MAP)) < state.plans[instance.number].maps:
        raise JobError(
            f"the input of task {name} is not stored, as with Dask's own shuffle: `loggos job retry {ledger.job}` first"
        )
    attempt = Attempt(replace(tasks[name], reports_each_record=True))
    try:
        attempt.run_step(instance.step)
    except (Exception, SystemExit) as error:
        if use_pdb:
            import pdb

            pdb.post_mortem(error.__traceback__)
        return attempt.failure(error)
    return None
