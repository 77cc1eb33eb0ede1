"""What the two ways to measure a replica's capacity (live.py and generated.py) share.

That is the time that is left, the readings of the visitors' requests and of the CPU, the lines of progress for the user, and how
the findings of a search become a result.
"""

from __future__ import annotations

import asyncio
from math import inf
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.capacity.measure.gauges import Gauges, MeasurementError, Visits
from loggos.capacity.measure.limits import FULL_SHARE, SHARED_RATIO, CpuUse, Shared
from loggos.fleet.agent.probes import checks_of
from loggos.fleet.specs.goal import goal_of
from loggos.fleet.state.headroom import figure, rate
from loggos.fleet.state.measurements import Measurement, Measuring
from loggos.fleet.state.table_rows import Task

if TYPE_CHECKING:
    from loggos.capacity.measure.queue_model import Step
    from loggos.capacity.measure.search import Search
    from loggos.fleet.agent.agent import Agent

LOOK_S: Final = 1.0  # between two readings of the visitors' requests
REQUESTS_MIN: Final = 50  # in all steps together, without which there is no result
NOTED_DRIFT: Final = 0.08  # of the replica's speed, from which a note mentions it; this much lowers a result by about a tenth
NOTED_RATIO: Final = 1.1  # of the rate of a step without bad requests to the result, from which a note explains the difference
USUAL_S: Final = 5.0  # for which the service is watched before anything changes


class Procedure:
    """One measurement, which must end at `end_s`. `lines` is its progress, and `notes` qualify its result."""

    def __init__(self, context: Agent, row: Measuring, end_s: float) -> None:
        self.context = context
        self.row = row
        self.spec = context.machine.revisions[row.service, row.revision].spec
        self.checks = checks_of(context.machine, Task(0, row.service, row.revision, 0))
        self.goal = goal_of(self.spec)
        self.latency_s = self.goal.planning_latency_s
        self.gauges = Gauges(context, row.service, self.latency_s)
        self.usual = Visits(0.0)  # how the visitors fared before the measurement; `watch_usual` sets it, and `usual_cpu`
        self.usual_cpu = CpuUse({}, {})
        self.lines: list[str] = []
        self.notes: list[str] = []
        self._end_s = end_s

    @property
    def left_s(self) -> float:
        """The time that is left."""
        return self._end_s - self.context.env.clock.monotonic()

    async def watch_usual(self) -> None:
        """Find out how the visitors fare, and how much CPU is used, without a measurement."""
        objective = f"{100 * self.goal.availability:g} % of the requests are good within {duration(self.latency_s)}"
        self.lines.append(
            f"Measuring revision {self.row.revision} of {self.row.service}, against the objective that {objective}."
        )
        cpu = await self.gauges.cpu()
        before = await self.gauges.look()
        await asyncio.sleep(USUAL_S)
        self.usual = (await self.gauges.look()).since(before)
        self.usual_cpu = await self.gauges.cpu_since(cpu)

    def tell_step(self, step: Step) -> None:
        """Add a step to the progress."""
        latencies = f"median {duration(step.quantile_s(0.5))}, p99 {duration(step.quantile_s(0.99))}"
        bad = f"{step.bad(self.latency_s)} of {len(step.latencies_s):,} bad"
        self.lines.append(f"{figure(step.rate):>7} requests/s: {latencies}, {bad}")

    def note_machine(self, node: int, limit: str, use: CpuUse) -> None:
        """Add a note if the replica's machine may have limited the result. `use` is the use of CPU during the search."""
        busy = use.busy.get(node, 0.0)
        if limit == "node":
            self.notes.append(f"The machine of node {node} ran out of CPU, so a replica may take more on another machine.")
        elif busy >= FULL_SHARE and limit != "cpu":
            self.notes.append(
                f"The machine of node {node} was {min(100 * busy, 100):.0f} % busy, which may have lowered the result."
            )

    def result(self, search: Search, cores_per_request: float, limit: str, shared: Shared | None) -> Measurement:
        """Return the result of a search. Raises MeasurementError if it has none."""
        capacity = search.capacity
        if (requests := sum(len(step.latencies_s) for step in search.steps)) < REQUESTS_MIN:
            raise MeasurementError(f"{requests} requests are too little evidence: measure again, with a longer --duration")
        if not capacity.per_s:
            lightest = min(search.steps, key=lambda step: step.rate)
            seen = f"at {rate(lightest.rate)}, its p99 was {duration(lightest.quantile_s(0.99))}"
            raise MeasurementError(f"a replica misses the objective at any load ({seen}): make it faster, or relax `objective`")
        clean_per_s = max((step.rate for step in search.steps if not step.bad(self.latency_s)), default=0.0)
        if capacity.drift >= NOTED_DRIFT:
            self.notes.append(
                "The replica's speed varied from step to step, as it does on a machine that is shared with other work. "
                "The result is for its slow stretches."
            )
        elif clean_per_s > NOTED_RATIO * capacity.per_s:
            self.notes.append(
                f"A step at {rate(clean_per_s)} had no bad request, but steps are too short to show rare bursts. "
                "The result is predicted from how long their requests waited."
            )
        result = Measurement(self.row.service, self.row.revision, 0, False, round(1000 * capacity.per_s), capacity.is_lower_bound)
        result = replace(result, limit="" if capacity.is_lower_bound else limit, cpu_us=round(1e6 * cores_per_request))
        return replace(result, shared=shared.name, shared_milli=round(1000 * shared.per_s)) if shared else result


def limit_with(shared: Shared | None, total_per_s: float, own: str) -> str:
    """Return "shared" if a used service saturates at about the replica's `total_per_s`, and otherwise its `own` limit."""
    return "shared" if shared is not None and shared.per_s <= SHARED_RATIO * total_per_s else own


def duration(seconds: float) -> str:
    """Return a latency for people. An infinite one stands for a failure."""
    if seconds == inf:
        return "failed"
    return f"{figure(1000 * seconds)} ms" if seconds < 1 else f"{seconds:.3g} s"
