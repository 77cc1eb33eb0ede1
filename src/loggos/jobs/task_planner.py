"""Divides a step into tasks. A step's plan is made once and stored, so every coordinator and engine works on the same splits."""

from __future__ import annotations

import pickle
import secrets
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from loggos.jobs import frames
from loggos.jobs.attempt import Step
from loggos.jobs.directories import FsDirectory, resolve_url
from loggos.jobs.inputs import splits
from loggos.jobs.inputs.formats import InputReader
from loggos.jobs.ledger.entries import StepPlanned
from loggos.jobs.ledger.ledger import Ledger
from loggos.jobs.limits import REDUCER_BYTES, REDUCERS_MAX
from loggos.jobs.records import (
    MAP,
    REDUCE,
    WHOLE,
    InputRange,
    JobError,
    JobSpec,
    OutputFile,
    Split,
    StepPlan,
    TaskAttempt,
    task_name,
)
from loggos.jobs.shipping import pickle_by_value


class StepInstance(NamedTuple):
    """A step at its position in the job. A repeated step has one instance per round."""

    number: int
    step: Step
    round: int
    is_last: bool


def pickle_step(step: Step) -> bytes:
    """Pickle a step for the workers. Raises JobError if it refers to something that cannot be pickled."""
    try:
        return pickle_by_value(step)
    except (TypeError, AttributeError, pickle.PicklingError) as error:
        raise JobError(f"{step.name} uses an object that cannot be sent to a worker ({error}): create it in setup()") from None


class TaskPlanner:
    """Derives plans, tasks and lists of files from a job's ledger."""

    def __init__(self, ledger: Ledger, spec: JobSpec) -> None:
        self._state = ledger.state
        self._secret = ledger.secret
        self._spec = spec
        self._work = FsDirectory(spec.work)
        self._run_id = secrets.token_hex(8)

    def plan(self, instance: StepInstance) -> StepPlanned:
        """Compute and store a step's plan, and return the ledger entry that refers to it."""
        settings = self._spec.settings
        step = instance.step
        format = settings.format or step.format
        step_splits = (
            self._intermediate_splits(instance.number - 1)
            if instance.number
            else self._input_splits(format, step.lines_per_split)
        )
        size = sum([input_range.end - input_range.start for split in step_splits for input_range in split])
        reducers_by_size = min(size // REDUCER_BYTES + 1, REDUCERS_MAX)
        reducers = 0 if step.reducers == 0 else step.reducers or settings.reducers or reducers_by_size
        plan = StepPlan(
            step_splits, reducers, step.bounds(InputReader(format, settings.encoding, self._secret), step_splits, reducers)
        )
        with self._work.open_for_write(name := f"{instance.number + 1}.{secrets.token_hex(6)}.plan") as file:
            file.write(frames.sign(self._secret, msgspec.msgpack.encode(plan)))
        return StepPlanned(instance.number, step.name, name, len(step_splits), reducers)

    def _input_splits(self, format: str, lines_per_split: int) -> tuple[Split, ...]:
        """Return the first step's splits, and create the working directory. Side files are copied there, so all attempts see the
        same content.
        """
        found = splits.compute_splits(self._spec, format, self._work, lines_per_split)
        try:
            self._work.make()
        except OSError as error:
            raise JobError(f"cannot create a directory next to {self._spec.output} ({error}): choose another output") from None
        for name, url in self._spec.settings.side_files.items():
            if not FsDirectory(url).exists():
                raise JobError(f"there is no side file at {url}: correct its path")
            self._work.make("side")
            self._work.copy_in(f"side/{name}", *resolve_url(url))
        return found

    def refresh_scripts(self, step: Step) -> None:
        """Copy a resumed step's scripts again, so that a retry runs the fixed code. A script that is gone keeps its copy."""
        for name, url in self._spec.settings.side_files.items():
            if step.is_script(name, self._work.read(f"side/{name}", 0, 2)) and FsDirectory(url).exists():
                self._work.copy_in(f"side/{name}", *resolve_url(url))

    def _intermediate_files(self, step: int) -> list[OutputFile]:
        return [made for done in self._state.commits_of(step) for made in done.made if not made.name]

    def _intermediate_splits(self, step: int) -> tuple[Split, ...]:
        work = self._work
        return tuple(
            [
                (InputRange(work.url, work.path_of(made.file), 0, made.size),)
                for made in self._intermediate_files(step)
                if made.size
            ]
        )

    def tasks(self, instance: StepInstance, kind: str) -> list[TaskAttempt]:
        """Return a step's tasks of one kind. Reduce tasks are complete only once all map tasks are committed."""
        stored = self._work.read(self._state.plans[instance.number].file)
        plan = msgspec.msgpack.decode(frames.verify(self._secret, stored), type=StepPlan)
        whole = TaskAttempt(
            self._spec,
            self._secret,
            pickle_step(instance.step),
            instance.number,
            instance.round,
            instance.is_last,
            WHOLE,
            0,
            plan,
        )
        whole = replace(whole, run_id=self._run_id)
        if kind != REDUCE:
            return map_tasks_of(whole) if kind == MAP else [whole]
        runs: list[list[tuple[str, int, int]]] = [[] for _ in range(plan.reducers)]
        for done in self._state.commits_of(instance.number, MAP):
            at = 0
            for partition, size in done.runs:
                runs[partition].append((done.shuffle, at, at + size))
                at += size
        return [replace(reduce_task_of(whole, number), runs=tuple(own)) for number, own in enumerate(runs)]

    def tasks_to_rerun(self, step: int, file: str) -> tuple[str, ...]:
        """Return the tasks that must run again because a map output file is unreadable.

        These are the map task that wrote it, all map tasks whose files are missing, and the step's committed reducers. The
        reducers run again because a nondeterministic mapper may produce different pairs the second time.
        """
        commits = self._state.commits
        planned = self._state.plans[step]
        files = {(name := task_name(step, MAP, number)): commits[name].shuffle for number in range(planned.maps)}
        maps = [name for name, own in files.items() if own == file or (own and not self._work.exists(own))]
        return (*maps, *[name for number in range(planned.reducers) if (name := task_name(step, REDUCE, number)) in commits])

    def obsolete_files(self, step: int) -> list[str]:
        """Return the intermediate files that are not needed once this step is committed."""
        return [done.shuffle for done in self._state.commits_of(step) if done.shuffle] + [
            made.file for made in self._intermediate_files(step - 1)
        ]

    def outputs(self) -> list[OutputFile]:
        """Return the committed files that belong in the job's output."""
        return [made for done in self._state.all_commits() for made in done.made if made.name]


def map_tasks_of(whole: TaskAttempt) -> list[TaskAttempt]:
    """Return the map tasks of a whole-step task, one for each split."""
    plans = [replace(whole.plan, splits=(split,)) for split in whole.plan.splits]
    return [replace(whole, kind=MAP, number=number, plan=plan) for number, plan in enumerate(plans)]


def reduce_task_of(whole: TaskAttempt, number: int) -> TaskAttempt:
    """Return the reduce task for one partition of a whole-step task."""
    return replace(whole, kind=REDUCE, number=number, plan=replace(whole.plan, splits=()))
