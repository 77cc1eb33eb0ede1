"""Decides how many replicas a service needs. This module is pure: measurements and time are arguments.

The count is `ceil(total demand / target)`. It rises at once, and falls only to the highest count that was needed within the
window. The total does not depend on the number of replicas, as an average per replica would (ray#18925).

Whenever the demand is unknown, the present count is taken to be needed. That is so during a rollout, while a measurement is
missing (kubernetes#72775), and for the time before this agent became the scheduler. So the count never falls on less than a whole
window of measurements.

Overloaded replicas may fail their health checks, and their CPU is then not counted (kubernetes#64088). The CPU of the others is a
lower bound, on which the count may rise but not fall.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Mapping, Sequence
from math import ceil
from typing import Final, NamedTuple

from loggos.fleet.commands import Scale
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.table_rows import RolloutState, Task, TaskState, Workload
from loggos.fleet.workloads import Autoscale, Signal

USER: Final = "autoscaler"  # in a workload's history
DOWN_AFTER_MS: Final = 300_000  # the default window


class Measurements(NamedTuple):
    """The latest samples by node, the nodes whose agents are live, and those whose data processes are."""

    samples: Mapping[int, Sample]
    live_agents: Collection[int]
    live_brokers: Collection[int]


class Demand(NamedTuple):
    """A service's total demand, in the unit of its rule's `target`."""

    total: float
    is_lower_bound: bool = False


def demand_of(name: str, rule: Autoscale, tasks: Sequence[Task], measured: Measurements) -> Demand | None:
    """Return a service's demand, or None if a node's part of it is missing."""
    samples = measured.samples
    if rule.signal is Signal.CPU:
        running = [task for task in tasks if task.state is TaskState.RUNNING]
        serving = [task for task in running if task.is_ready]
        if any(task.node not in samples for task in serving):
            return None
        cores = [one for task in serving if (one := samples[task.node].serving_cpu.get(task.id)) is not None]
        return Demand(1000 * sum(cores), len(cores) < len(running)) if cores else None
    if rule.signal is Signal.REQUESTS:
        key = Key("service", name, "in_flight")
        is_complete = all(node in samples for node in measured.live_agents)
    else:
        key = Key("group", rule.group, "lag")
        is_complete = all(node in samples and samples[node].has_lag for node in measured.live_brokers)
    shares = [sample.values[key] for sample in samples.values() if key in sample.values]
    return Demand(sum(shares)) if shares and is_complete else None


class ScalingWindow:
    """The counts that one service has recently needed."""

    def __init__(self) -> None:
        self._needed: deque[tuple[float, int]] = deque()  # times and counts; the counts fall, so the first is the highest
        self._expected: int | None = None  # the count after the previous decision

    def decide(self, workload: Workload, rule: Autoscale, demand: Demand | None, now_s: float) -> Scale | None:
        """Record the demand at `now_s`, and return the command that changes the count, if it should change."""
        replicas = workload.replicas
        is_blind = demand is None or workload.rollout in (RolloutState.ROLLING, RolloutState.REVERTING)
        may_be_higher = is_blind or (demand is not None and demand.is_lower_bound)
        if may_be_higher or self._expected is None or replicas > self._expected:  # the last: a user has scaled it up
            self._note(now_s, replicas)
        self._expected = replicas
        if demand is None or is_blind:
            return None
        needed = min(max(ceil(round(demand.total / rule.target, 6)), rule.replicas_min), rule.replicas_max)
        self._note(now_s, needed)
        window_s = (rule.down_after_ms or DOWN_AFTER_MS) / 1000
        while self._needed[0][0] < now_s - window_s:
            self._needed.popleft()
        highest = self._needed[0][1]
        wanted = needed if needed > replicas else min(highest, replicas)
        if wanted == replicas:
            return None
        self._expected = max(wanted, replicas)  # the command may be lost
        unit = 1000 if rule.signal is Signal.CPU else 1
        inputs = {
            "signal": f"lag of {rule.group}" if rule.signal is Signal.LAG else rule.signal.name.lower(),
            "demand": f"{demand.total / unit:.6g}",
            "target": f"{rule.target / unit:g}",
            "needed": str(needed),
            "range": f"{rule.replicas_min} to {rule.replicas_max}",
        }
        if wanted < replicas:
            inputs["highest"] = f"{highest} in {window_s:g} s"
        return Scale(workload.name, wanted, USER, workload.term, tuple(sorted(inputs.items())))

    def _note(self, now_s: float, count: int) -> None:
        while self._needed and self._needed[-1][1] <= count:
            self._needed.pop()
        self._needed.append((now_s, count))
