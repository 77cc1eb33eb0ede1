"""What the tasks of a step are. Its plan is made once and kept, so every coordinator and every engine works on the same
splits."""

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
from loggos.jobs.ledger.entries import Planned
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
    """A step in its place in the job."""

    number: int
    step: Step
    round: int
    is_last: bool


def pickle_step(step: Step) -> bytes:
    try:
        return pickle_by_value(step)
    except (TypeError, AttributeError, pickle.PicklingError) as error:
        raise JobError(f"{step.name} uses what cannot be sent to a worker ({error}): make that in its setup()") from None


class TaskPlanner:
    def __init__(self, ledger: Ledger, spec: JobSpec) -> None:
        self._state, self._secret, self._spec, self._work = ledger.state, ledger.secret, spec, FsDirectory(spec.work)
        self._run_id = secrets.token_hex(8)

    def plan(self, instance: StepInstance) -> Planned:
        settings, step = self._spec.settings, instance.step
        format = settings.format or step.format
        all = (
            self._intermediate_splits(instance.number - 1)
            if instance.number
            else self._input_splits(format, step.lines_per_split)
        )
        size = sum([input_range.end - input_range.start for split in all for input_range in split])
        reducers = 0 if step.reducers == 0 else step.reducers or settings.reducers or min(size // REDUCER_BYTES + 1, REDUCERS_MAX)
        plan = StepPlan(all, reducers, step.bounds(InputReader(format, settings.encoding, self._secret), all, reducers))
        with self._work.open_for_write(name := f"{instance.number + 1}.{secrets.token_hex(6)}.plan") as file:
            file.write(frames.sign(self._secret, msgspec.msgpack.encode(plan)))
        return Planned(instance.number, step.name, name, len(all), reducers)

    def _input_splits(self, format: str, lines_per_split: int) -> tuple[Split, ...]:
        """Side files are copied, so that all attempts see the same."""
        found = splits.compute_splits(self._spec, format, self._work, lines_per_split)
        try:
            self._work.make()
        except OSError as error:
            raise JobError(f"no folder can be made beside {self._spec.output} ({error}): name an output where one can") from None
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
        """Those that reduce, once all that map are committed."""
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
            return maps_of(whole) if kind == MAP else [whole]
        runs: list[list[tuple[str, int, int]]] = [[] for _ in range(plan.reducers)]
        for done in self._state.commits_of(instance.number, MAP):
            at = 0
            for partition, size in done.runs:
                runs[partition].append((done.shuffle, at, at := at + size))
        return [replace(reduce_of(whole, number), runs=tuple(own)) for number, own in enumerate(runs)]

    def tasks_to_rerun(self, step: int, file: str) -> tuple[str, ...]:
        """The map task that wrote it, and all whose files are gone. And the step's reducers: a mapper that draws lots gives other
        pairs the next time."""
        commits, planned = self._state.commits, self._state.plans[step]
        files = {(name := task_name(step, MAP, number)): commits[name].shuffle for number in range(planned.maps)}
        maps = [name for name, own in files.items() if own == file or (own and not self._work.exists(own))]
        return (*maps, *[name for number in range(planned.reducers) if (name := task_name(step, REDUCE, number)) in commits])

    def obsolete_files(self, step: int) -> list[str]:
        """The files that nobody reads once this step is committed."""
        return [done.shuffle for done in self._state.commits_of(step) if done.shuffle] + [
            made.file for made in self._intermediate_files(step - 1)
        ]

    def outputs(self) -> list[OutputFile]:
        return [made for done in self._state.all_commits() for made in done.made if made.name]


def maps_of(whole: TaskAttempt) -> list[TaskAttempt]:
    plans = [replace(whole.plan, splits=(split,)) for split in whole.plan.splits]
    return [replace(whole, kind=MAP, number=number, plan=plan) for number, plan in enumerate(plans)]


def reduce_of(whole: TaskAttempt, number: int) -> TaskAttempt:
    return replace(whole, kind=REDUCE, number=number, plan=replace(whole.plan, splits=()))
