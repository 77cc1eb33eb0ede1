"""The state and the steps that both ways to measure a replica's capacity share: with real or with generated requests.

The capacity is the highest rate at which one replica meets the service's *objective* (`goal`) for latency and availability.
live.py and generated.py find it with a *search*, which tries several rates in *steps*. `Procedure` gives them the time that is
left, the readings of requests and CPU, and the progress lines for the user. It also turns the search's findings into a result.

*Visitors* are the service's real users. A request is *bad* if it fails or is too slow for the objective. A *shared* limit is a
backend of all replicas, such as a database, that saturates.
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

LOOK_S: Final = 1.0  # the interval between two readings of the visitors' request counts
REQUESTS_MIN: Final = 50  # All steps together need this many requests, or there is no result.
# A note is added if the replica's speed varied between steps by this relative standard deviation. So much variation lowers a
# result by about a tenth.
NOTED_DRIFT: Final = 0.08
# A note explains the result if a step at over this multiple of the result had no bad request.
NOTED_RATIO: Final = 1.1
USUAL_S: Final = 5.0  # The service is watched for this long before the load changes, to get a baseline.


class Procedure:
    """One measurement, which the node's agent `context` runs and must end at `end_s` on its monotonic clock.

    `row` is the cluster's record of the running measurement. `lines` is the progress, and `notes` qualify the result.
    """

    def __init__(self, context: Agent, row: Measuring, end_s: float) -> None:
        self.context = context
        self.row = row
        self.spec = context.machine.revisions[row.service, row.revision].spec
        # These are the service's HTTP checks. The placeholder task only names the service and its revision.
        self.checks = checks_of(context.machine, Task(0, row.service, row.revision, 0))
        self.goal = goal_of(self.spec)
        self.latency_s = self.goal.planning_latency_s
        self.gauges = Gauges(context, row.service, self.latency_s)
        # The baseline of the visitors' requests and of the CPU, which `watch_usual` sets.
        self.usual = Visits(0.0)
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
        # The limit "cpu" means that the replica got all the CPU that it can use, so a busy machine did not matter.
        elif busy >= FULL_SHARE and limit != "cpu":
            self.notes.append(
                f"The machine of node {node} was {min(100 * busy, 100):.0f} % busy, which may have lowered the result."
            )

    def result(self, search: Search, cores_per_request: float, limit: str, shared: Shared | None) -> Measurement:
        """Return the result of a search. Raises MeasurementError if it had too few requests, or no rate met the objective.

        `limit` names what the replica ran out of, such as "cpu". `shared` is the backend that saturates first, if one is known.
        """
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
        # The positional 0 and False are `wall_ms` and `is_live`, which are set later. Rates are stored in thousandths.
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
