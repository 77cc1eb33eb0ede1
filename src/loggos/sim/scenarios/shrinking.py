"""Minimizes a failing fault schedule: cuts off its end and then drops faults, as long as the same check still fails.

Each attempt runs in its own process, so schedules that cause a crash or a hang can be shrunk too. Failures are compared by rule
and not by message, because a smaller run violates the rule at another time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from loggos.base.limits import SIM_SHRINK_RUNS_MAX
from loggos.sim.environment.nemesis import FaultSchedule, shrink
from loggos.sim.scenarios.explorer import SeedResult
from loggos.sim.scenarios.process_runner import ProcessRunner, SeedTask, run_task, schedule_of

FRACTIONS: Final = (0.2, 0.35, 0.5, 0.75)
# a short run always does little work, and nondeterminism does not depend on the schedule
UNSHRINKABLE_RULES: Final = ("real-work", "determinism")


@dataclass(frozen=True, slots=True)
class ShrinkResult:
    """A minimized fault schedule that still violates `rule`.

    `steps_before` is its original number of faults, and `runs` is the number of simulations that minimizing took.
    """

    rule: str
    schedule: FaultSchedule
    steps_before: int
    runs: int


class Shrinker:
    """Minimizes the fault schedules of failed seeds, by rerunning each up to about `runs_max` times with fewer faults."""

    def __init__(self, processes: ProcessRunner, runs_max: int = SIM_SHRINK_RUNS_MAX) -> None:
        self.processes = processes
        self.runs_max = runs_max

    def shrink(self, seed_result: SeedResult) -> ShrinkResult | None:
        """Search for a smaller fault schedule with which a failed seed still violates the same rule, and return the smallest.

        Return None if the schedule is not available, or if the failure does not depend on it, as with nondeterminism.
        """
        rules = [violation.rule for violation in seed_result.violations if violation.rule not in UNSHRINKABLE_RULES]
        schedule = seed_result.report.schedule if seed_result.report else self.processes.call(schedule_of, seed_result.task)
        if not rules or not isinstance(schedule, FaultSchedule):
            return None
        tries = _ShrinkAttempts(self.processes, seed_result.task, rules[0])
        shorter = next((cut for cut in (_cut(schedule, part) for part in FRACTIONS) if tries.fails(cut)), schedule)
        smallest = shrink(shorter, tries.fails, max(0, self.runs_max - tries.runs))
        return ShrinkResult(rules[0], smallest, len(schedule.steps), tries.runs)


class _ShrinkAttempts:
    def __init__(self, processes: ProcessRunner, task: SeedTask, rule: str) -> None:
        self._processes = processes
        self._task = task
        self._rule = rule
        self.runs = 0

    def fails(self, schedule: FaultSchedule) -> bool:
        self.runs += 1
        task = self._task.with_schedule(schedule)
        seed_result = SeedResult(task, self._processes.call(run_task, task))
        return any(violation.rule == self._rule for violation in seed_result.violations)


def _cut(schedule: FaultSchedule, part: float) -> FaultSchedule:
    """Shorten a simulation's schedule of faults to the fraction `part` of its duration, dropping the faults after that."""
    chaos_s = round(schedule.chaos_s * part, 3)
    return FaultSchedule(chaos_s, tuple(step for step in schedule.steps if step.at_s < chaos_s))
