"""Runs the simulations of many seeds in parallel processes, several per process, and checks that they are deterministic.

To check determinism, the first seed of each process runs again in another process, after that process's own seeds. Both runs must
have the same hash of all their events. If they do not, both are recorded and the first differing line is reported. The other
seeds run once: nondeterminism rarely affects only one seed, and more seeds find more bugs. See safety rules 30 to 33.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import Any, Final

from loggos.sim.checkers import Violation
from loggos.sim.scenarios.process_runner import (
    ProcessCrash,
    ProcessRunner,
    RecordedRun,
    SeedTask,
    run_task,
    run_task_recorded,
    source_fingerprint,
)
from loggos.sim.scenarios.scenario import RunReport

SEEDS_PER_PROCESS: Final = 8  # starting a process costs about a fifth of a seed
RunOutcome = RunReport | ProcessCrash
RunKey = tuple[int, bool]  # the task's number, and whether this is its second run


@dataclass(slots=True)
class SeedResult:
    """The result of simulating one seed. `again` is the result of a second run, if one was made to check determinism."""

    task: SeedTask
    first: RunOutcome
    again: RunOutcome | None = None
    divergence: list[str] = field(default_factory=list)

    @property
    def report(self) -> RunReport | None:
        """The `RunReport` of the seed's first simulation, or None if the process that ran it crashed."""
        return self.first if isinstance(self.first, RunReport) else None

    @property
    def diverges(self) -> bool:
        """Whether the seed was simulated twice with different results, which means that the simulation is not deterministic.

        Runs are compared by their event hash and violations, and crashes by their message.
        """
        if self.again is None:
            return False
        one, two = self.first, self.again
        if isinstance(one, RunReport) and isinstance(two, RunReport):
            return one.digest != two.digest or one.violations != two.violations
        return not (isinstance(one, ProcessCrash) and isinstance(two, ProcessCrash) and one.message == two.message)

    @property
    def violations(self) -> list[Violation]:
        """All correctness violations found by simulating this seed, including nondeterminism and a crash of the simulator."""
        found = []
        if self.diverges:
            found.append(Violation("determinism", "; ".join(self.divergence) or "its two runs differ"))
        if isinstance(self.first, ProcessCrash):
            found.append(Violation("crash", self.first.message))
        else:
            found += self.first.violations
        return found

    @property
    def passed(self) -> bool:
        """Whether the simulation of this seed found no correctness violation."""
        return not self.violations


class Explorer:
    """Simulates many seeds in `jobs` parallel processes. Some seeds run twice to check determinism, unless `once` is set."""

    def __init__(self, processes: ProcessRunner, jobs: int, once: bool = False) -> None:
        assert jobs >= 1, jobs
        self.processes = processes
        self.jobs = jobs
        self.once = once
        self._source = source_fingerprint()  # detects changes of the source code during the exploration

    def results(self, tasks: Sequence[SeedTask]) -> Iterator[SeedResult]:
        """Simulate the seed of each task, and yield each result as soon as it is known, in no fixed order."""
        self._source = source_fingerprint()
        known: dict[RunKey, RunOutcome] = {}
        units = self._assign_to_processes(tasks)
        twice = {key[0] for run_keys, _ in units for key in run_keys if key is not None and key[1]}
        for run_keys, results in self._run_in_processes(units):
            for key, result in zip(run_keys, results, strict=True):
                if key is not None:
                    known[key] = result
            for number in dict.fromkeys(key[0] for key in run_keys if key is not None):
                first, again = known.get((number, False)), known.get((number, True))
                if first is not None and (again is not None or number not in twice):
                    yield self._seed_result(tasks[number], first, again)

    def _seed_result(self, task: SeedTask, first: RunOutcome, again: RunOutcome | None) -> SeedResult:
        seed_result = SeedResult(task, first, again)
        if seed_result.diverges:
            seed_result.divergence = self.explain_divergence(seed_result)
        return seed_result

    def _assign_to_processes(self, tasks: Sequence[SeedTask]) -> list[tuple[list[RunKey | None], list[SeedTask]]]:
        """Divide the simulations `tasks` among worker processes, and add the repeat runs that check determinism.

        For each process, return a list of keys and the matching list of tasks. A key is (index in `tasks`, whether it is the
        repeat run). If all tasks fit into one process, a second process does the repeat run. It first simulates an unrelated
        seed, whose key is None, so that state that leaks from one run into the next is detected.
        """
        size = max(1, min(SEEDS_PER_PROCESS, -(-len(tasks) // self.jobs)))
        firsts = range(0, len(tasks), size)
        units: list[tuple[list[RunKey | None], list[SeedTask]]] = []
        for first in firsts:
            numbers = range(first, min(first + size, len(tasks)))
            units.append(([(number, False) for number in numbers], [tasks[number] for number in numbers]))
        if self.once:
            return units
        if len(units) == 1:
            other = replace(tasks[0], seed=tasks[0].seed + 1, schedule=None)
            return [*units, ([None, (0, True)], [other, tasks[0]])]
        for position, (run_keys, unit_tasks) in enumerate(units):
            again = firsts[position - 1]
            run_keys.append((again, True))
            unit_tasks.append(tasks[again])
        return units

    def _run_in_processes(self, units: Sequence[tuple[Any, list[SeedTask]]]) -> Iterator[tuple[Any, list[RunOutcome]]]:
        """Run groups of simulations in parallel, each group in its own child process.

        Each item of `units` is a pair of a label and a list of simulations. Yield (label, results) as each group finishes.
        """
        yield from map_in_threads(self.jobs, units, lambda unit: (unit[0], self._run(unit[1])), self.processes)

    def _run(self, tasks: Sequence[SeedTask]) -> list[RunOutcome]:
        """Run the simulations `tasks` in one child process. If one crashes it, the remaining ones run in another process."""
        results: list[RunOutcome] = []
        while len(results) < len(tasks):
            ran = self.processes.run([(run_task, (task,)) for task in tasks[len(results) :]])
            died_at = next((number for number, result in enumerate(ran) if isinstance(result, ProcessCrash)), len(ran))
            results += ran[: died_at + 1]
        return results

    # --- divergence ----------------------------------------------------------------------------------------------------------

    def explain_divergence(self, seed_result: SeedResult) -> list[str]:
        """Return lines of text that say where two runs of the same seed first differ.

        They name the simulated second, and the first differing trace line of two further runs with tracing enabled.
        """
        first, again = seed_result.first, seed_result.again
        if source_fingerprint() != self._source:
            return ["its two runs differ, but the source was changed meanwhile; run it again"]
        if not (isinstance(first, RunReport) and isinstance(again, RunReport)):
            return [f"one run ended with {_end_of(first)}, the other with {_end_of(again)}"]
        lines = [f"its two runs have the hashes {first.digest} and {again.digest}", first_second_of_difference(first, again)]
        other = replace(seed_result.task, seed=seed_result.task.seed + 1, schedule=None)
        fresh = self.processes.call(run_task_recorded, seed_result.task)
        later = self.processes.run([(run_task, (other,)), (run_task_recorded, (seed_result.task,))])[1]
        if isinstance(fresh, RecordedRun) and isinstance(later, RecordedRun):
            lines.append(first_line_of_difference(fresh.report.lines, later.report.lines))
        return lines


def first_second_of_difference(one: RunReport, two: RunReport) -> str:
    """Return a sentence that names the first simulated second in which the event hashes of two runs of a seed differ."""
    for mine, theirs in zip_longest(one.checkpoints, two.checkpoints):
        if mine != theirs:
            second = (mine or theirs)[0]
            return f"they differ within the simulated second before {second} s"
    return "they differ only after the last whole second"


def first_line_of_difference(one: Sequence[str], two: Sequence[str]) -> str:
    """Describe the first line in which two traces differ."""
    for number, (mine, theirs) in enumerate(zip_longest(one, two)):
        if mine != theirs:
            return (
                f"line {number + 1} is the first to differ: {(mine or 'its end').strip()!r} and {(theirs or 'its end').strip()!r}"
            )
    return "the recorded reruns have the same lines: the difference is intermittent, or is hashed but not recorded"


def _end_of(run: RunOutcome | None) -> str:
    return run.message if isinstance(run, ProcessCrash) else "a verdict"


def map_in_threads(jobs: int, items: Sequence[Any], work: Callable[[Any], Any], processes: ProcessRunner) -> Iterator[Any]:
    """Yield `work(item)` for each item in order of completion, using `jobs` threads.

    If the caller stops early, the child processes of `processes` are killed.
    """
    threads = ThreadPoolExecutor(jobs, "explorer")
    try:
        for future in as_completed([threads.submit(work, item) for item in items]):
            yield future.result()
    except BaseException:
        processes.stop()
        raise
    finally:
        threads.shutdown(cancel_futures=True)
