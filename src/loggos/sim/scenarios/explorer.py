"""The explorer: many seeds over all cores, a handful to a process.

The first seed of each process is run once more in another one, after the seeds there. Both runs must have the same trace hash;
where they do not, both are recorded and the first differing line is found. The other seeds run once: what makes a run depend on
more than its seed seldom shows in one of them only, and faults are found by many seeds. Rules 30 to 33 of the safety rules.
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

SEEDS_PER_PROCESS: Final = 8  # its start costs as much as a fifth of a seed
RunOutcome = RunReport | ProcessCrash
RunKey = tuple[int, bool]  # of a task, and whether this is its second run


@dataclass(slots=True)
class SeedResult:
    """One seed, explored. `again`: its second run, if it had one."""

    task: SeedTask
    first: RunOutcome
    again: RunOutcome | None = None
    divergence: list[str] = field(default_factory=list)

    @property
    def report(self) -> RunReport | None:
        return self.first if isinstance(self.first, RunReport) else None

    @property
    def diverges(self) -> bool:
        """Did its two runs differ? (A crash has no hash: what counts is that both crashed alike.)"""
        if self.again is None:
            return False
        one, two = self.first, self.again
        if isinstance(one, RunReport) and isinstance(two, RunReport):
            return one.digest != two.digest or one.violations != two.violations
        return not (isinstance(one, ProcessCrash) and isinstance(two, ProcessCrash) and one.message == two.message)

    @property
    def violations(self) -> list[Violation]:
        """All that is wrong with it."""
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
        return not self.violations


class Explorer:
    """Explores tasks. `findings` yields each as soon as it is known, in no fixed order."""

    def __init__(self, processes: ProcessRunner, jobs: int, once: bool = False) -> None:
        assert jobs >= 1, jobs
        self.processes, self.jobs, self.once = processes, jobs, once
        self._source = source_fingerprint()  # as it was when the exploration began

    def findings(self, tasks: Sequence[SeedTask]) -> Iterator[SeedResult]:
        self._source = source_fingerprint()
        known: dict[RunKey, RunOutcome] = {}
        units = self._units(tasks)
        twice = {place[0] for places, _ in units for place in places if place is not None and place[1]}
        for places, results in self._over_processes(units):
            for place, result in zip(places, results, strict=True):
                if place is not None:
                    known[place] = result
            for number in dict.fromkeys(place[0] for place in places if place is not None):
                first, again = known.get((number, False)), known.get((number, True))
                if first is not None and (again is not None or number not in twice):
                    yield self._finding(tasks[number], first, again)

    def _finding(self, task: SeedTask, first: RunOutcome, again: RunOutcome | None) -> SeedResult:
        finding = SeedResult(task, first, again)
        if finding.diverges:
            finding.divergence = self.explain_divergence(finding)
        return finding

    def _units(self, tasks: Sequence[SeedTask]) -> list[tuple[list[RunKey | None], list[SeedTask]]]:
        """What each process runs, and what its results are. Where all fit into one, a second one has the second run, with another
        seed before it."""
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
        for position, (places, played) in enumerate(units):
            again = firsts[position - 1]
            places.append((again, True))
            played.append(tasks[again])
        return units

    def _over_processes(self, units: Sequence[tuple[Any, list[SeedTask]]]) -> Iterator[tuple[Any, list[RunOutcome]]]:
        """As many processes at a time as there are jobs."""
        yield from map_in_threads(self.jobs, units, lambda unit: (unit[0], self._run(unit[1])), self.processes)

    def _run(self, tasks: Sequence[SeedTask]) -> list[RunOutcome]:
        """In one process; behind a run that ends it, in another."""
        results: list[RunOutcome] = []
        while len(results) < len(tasks):
            ran = self.processes.run([(run_task, (task,)) for task in tasks[len(results) :]])
            died_at = next((number for number, result in enumerate(ran) if isinstance(result, ProcessCrash)), len(ran))
            results += ran[: died_at + 1]
        return results

    # --- divergence ----------------------------------------------------------------------------------------------------------

    def explain_divergence(self, finding: SeedResult) -> list[str]:
        """Where two runs of one seed part: the first second by the checkpoints, the first line by running both once more."""
        first, again = finding.first, finding.again
        if source_fingerprint() != self._source:
            return ["its two runs differ, but so did the program: its source was changed meanwhile; run it again"]
        if not (isinstance(first, RunReport) and isinstance(again, RunReport)):
            return [f"one run ended with {_end_of(first)}, the other with {_end_of(again)}"]
        lines = [f"its two runs have the hashes {first.digest} and {again.digest}", first_second_of_difference(first, again)]
        other = replace(finding.task, seed=finding.task.seed + 1, schedule=None)
        fresh = self.processes.call(run_task_recorded, finding.task)
        later = self.processes.run([(run_task, (other,)), (run_task_recorded, (finding.task,))])[1]
        if isinstance(fresh, RecordedRun) and isinstance(later, RecordedRun):
            lines.append(first_line_of_difference(fresh.report.lines, later.report.lines))
        return lines


def first_second_of_difference(one: RunReport, two: RunReport) -> str:
    for mine, theirs in zip_longest(one.checkpoints, two.checkpoints):
        if mine != theirs:
            second = (mine or theirs)[0]
            return f"they differ within the simulated second before {second} s"
    return "they differ only after the last whole second"


def first_line_of_difference(one: Sequence[str], two: Sequence[str]) -> str:
    for number, (mine, theirs) in enumerate(zip_longest(one, two)):
        if mine != theirs:
            return (
                f"line {number + 1} is the first to differ: {(mine or 'its end').strip()!r} and {(theirs or 'its end').strip()!r}"
            )
    return "recorded once more, both have the same lines: the difference comes and goes, or is hashed but not shown"


def _end_of(run: RunOutcome | None) -> str:
    return run.message if isinstance(run, ProcessCrash) else "a verdict"


def map_in_threads(jobs: int, items: Sequence[Any], work: Callable[[Any], Any], processes: ProcessRunner) -> Iterator[Any]:
    """Results in the order they come; never more than `jobs` at a time. When the caller leaves early, the processes end."""
    threads = ThreadPoolExecutor(jobs, "explorer")
    try:
        for future in as_completed([threads.submit(work, item) for item in items]):
            yield future.result()
    except BaseException:
        processes.stop()
        raise
    finally:
        threads.shutdown(cancel_futures=True)
