"""Divides each map-reduce step of a job into tasks.

A step's input splits are computed once and stored, so a resumed job works on the same splits.
"""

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
    """One execution of a map-reduce step. An iterative job has one for each iteration of each repeated step.

    `number` is its position among all executions in the job, and `round` is the iteration. Both count from 0.
    """

    number: int
    step: Step
    round: int
    is_last: bool


def pickle_step(step: Step) -> bytes:
    """Pickle a step's map and reduce code for the workers. Raises JobError if it refers to something that cannot be pickled."""
    try:
        return pickle_by_value(step)
    except (TypeError, AttributeError, pickle.PicklingError) as error:
        raise JobError(f"{step.name} uses an object that cannot be sent to a worker ({error}): create it in setup()") from None


class TaskPlanner:
    """A helper of the job coordinator that divides each map-reduce step into tasks, and lists the files that they have written.

    It reads the job's recorded progress, so that a resumed job gets the same tasks.
    """

    def __init__(self, ledger: Ledger, spec: JobSpec) -> None:
        self._state = ledger.state
        self._secret = ledger.secret
        self._spec = spec
        self._work = FsDirectory(spec.work)
        self._run_id = secrets.token_hex(8)

    def plan(self, instance: StepInstance) -> StepPlanned:
        """Compute a step's input splits and number of reducers, and store them in a file in the job's working directory.

        Return the entry for the job's progress log that refers to that file.
        """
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
        name = f"{instance.number + 1}.{secrets.token_hex(6)}.plan"
        with self._work.open_for_write(name) as file:
            file.write(frames.sign(self._secret, msgspec.msgpack.encode(plan)))
        return StepPlanned(instance.number, step.name, name, len(step_splits), reducers)

    def _input_splits(self, format: str, lines_per_split: int) -> tuple[Split, ...]:
        """Return the splits of the job's input, and create the job's working directory.

        Side files, such as those of --side-file, are copied into that directory, so that all task attempts see the same content.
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
        """Copy a Hadoop Streaming job's scripts into its working directory again, so that a resumed job runs the corrected code.

        If the original of a script has been deleted, the earlier copy is kept.
        """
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
        """Return a step's tasks of one `kind`: MAP, REDUCE, or WHOLE for a single task that stands for the entire step.

        A reduce task lists the map outputs to read, so request reduce tasks only once all map tasks are committed.
        """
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
        map_names = [task_name(step, MAP, number) for number in range(planned.maps)]
        files = {name: commits[name].shuffle for name in map_names}
        maps = [name for name, own in files.items() if own == file or (own and not self._work.exists(own))]
        return (*maps, *[name for number in range(planned.reducers) if (name := task_name(step, REDUCE, number)) in commits])

    def obsolete_files(self, step: int) -> list[str]:
        """Return the temporary files that a job can delete once its map-reduce step number `step` has finished.

        These are that step's map output, and the output of the previous step, which was its input.
        """
        return [done.shuffle for done in self._state.commits_of(step) if done.shuffle] + [
            made.file for made in self._intermediate_files(step - 1)
        ]

    def outputs(self) -> list[OutputFile]:
        """Return the files of committed tasks that belong in the job's output directory, and are not intermediate data."""
        return [made for done in self._state.all_commits() for made in done.made if made.name]


def map_tasks_of(whole: TaskAttempt) -> list[TaskAttempt]:
    """Return one map task for each input split of a map-reduce step. `whole` holds that step's code, splits and settings."""
    plans = [replace(whole.plan, splits=(split,)) for split in whole.plan.splits]
    return [replace(whole, kind=MAP, number=number, plan=plan) for number, plan in enumerate(plans)]


def reduce_task_of(whole: TaskAttempt, number: int) -> TaskAttempt:
    """Return the reduce task for partition `number` of a map-reduce step. `whole` describes that step: its code and settings."""
    return replace(whole, kind=REDUCE, number=number, plan=replace(whole.plan, splits=()))
