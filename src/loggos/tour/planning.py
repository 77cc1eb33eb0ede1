"""The deciding chapter: advice for an application, a plan for its service, and one load over unequal servers under four policies.

It needs no cluster. What it claims is checked by something that did not decide it: the plan by a simulation of one of its nodes,
the policies by the theory of the supermarket model, the load by the servers' own counts.
"""

from __future__ import annotations

import random
from array import array
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from loggos.balance.policies import make
from loggos.balance.simulation.supermarket import supermarket, theory
from loggos.lib.event_simulation import distributions
from loggos.lib.event_simulation.arrivals import renewal, schedule_arrivals
from loggos.lib.event_simulation.kernel import Kernel
from loggos.lib.event_simulation.station import FifoStation
from loggos.lib.event_simulation.statistics import quantile
from loggos.planner.advise.advice import Advice, advise
from loggos.planner.advise.sample import SAMPLE_INTENT, sample_needs
from loggos.planner.plan.capacity import model
from loggos.planner.plan.fault_tolerance import loss_cases, survivors
from loggos.planner.plan.intent import estimate
from loggos.planner.plan.make import Plan, plan_text
from loggos.tour.balancing_experiment import PolicyResult
from loggos.tour.lock_checks import Proof

THEORY_LOAD: Final = 0.9
THEORY_CHOICES: Final = (1, 2, 3)
THEORY_SERVERS: Final = 1_000
THEORY_REQUESTS: Final = 200_000
THEORY_MARGIN: Final = 0.03
NODE_REQUESTS: Final = 200_000
NODE_MARGIN: Final = 0.05  # what the formula for a quantile behind many servers may be off, to either side


class TheoryComparison(NamedTuple):
    """Requests with `choices` choices at THEORY_LOAD: their mean time in service times, simulated and in theory."""

    choices: int
    simulated: float
    theory: float


class NodeLatency(NamedTuple):
    """One node of the plan with its share of the load after the losses: the planned quantile, simulated and by formula, in ms."""

    scenario: str
    load_per_s: float
    simulated_ms: float
    formula_ms: float


@dataclass(slots=True)
class PlanningResults:
    """All that the chapter did."""

    advice: Advice
    plan: Plan
    node: NodeLatency
    sides: list[PolicyResult]
    compared: list[TheoryComparison]


def sample_advice() -> Advice:
    return advise(sample_needs())


def sample_plan() -> Plan:
    plan = plan_text(SAMPLE_INTENT, "the sample intent")
    assert isinstance(plan, Plan), plan
    return plan


def against_theory() -> list[TheoryComparison]:
    """The policy of the pool, one balancer, very many equal servers."""
    found = []
    for choices in THEORY_CHOICES:
        policy = make("p2c", random.Random(choices), d=choices)
        times = supermarket(
            policy,
            servers=THEORY_SERVERS,
            load=THEORY_LOAD,
            requests=THEORY_REQUESTS,
            arrivals=random.Random(5),
            works=random.Random(6),
            equilibrium=choices,
        )
        found.append(TheoryComparison(choices, sum(times) / len(times), theory(THEORY_LOAD, choices)))
    return found


def simulated_node(plan: Plan) -> NodeLatency:
    """What a node gets when the scenario comes true that the plan is made for, and the losses that are to be survived happen."""
    intent, chosen = plan.intent, plan.chosen
    service, objective = intent.demand.service, intent.objective
    assert service is not None and objective.quantile is not None, "the sample names both"
    scenario = next(one for one in plan.expected.scenarios if one.name == chosen.binding.scenario)
    load_per_s = scenario.per_s / surviving_nodes(plan, chosen.nodes)
    kernel, times_s = Kernel(), array("d")
    station = FifoStation(kernel, lambda came_s: times_s.append(kernel.now_s - came_s), servers=chosen.kind.cores)
    service_ms: float = getattr(estimate(service.mean_ms), scenario.level) / chosen.kind.speed
    work = distributions.gamma(service_ms / 1000, service.cv2).sampler(random.Random(7))
    gaps = renewal(distributions.gamma(1 / load_per_s, service.arrival_cv2), random.Random(8))
    schedule_arrivals(kernel, islice(gaps, NODE_REQUESTS), lambda came_s: station.arrive(work(), came_s))
    kernel.run()
    simulated_ms = intent.demand.floor_ms + 1000 * quantile(sorted(times_s), objective.quantile)
    formula = model(intent.demand, chosen.kind, objective, intent.utilisation_max, scenario.level)
    return NodeLatency(scenario.name, load_per_s, simulated_ms, formula.latency_ms(load_per_s, 1))


def surviving_nodes(plan: Plan, nodes: int) -> int:
    """How many of so many nodes are left after the worst of the losses that are to be survived."""
    return min(survivors(nodes, plan.intent.site, case) for case in loss_cases(plan.intent.survive))


# --- proofs ---------------------------------------------------------------------------------------------------------------


def prove(results: PlanningResults) -> list[Proof]:
    return [answered(results), fits_theory(results), keeps_objective(results), no_node_too_many(results)]


def answered(results: PlanningResults) -> Proof:
    def problems() -> Iterator[str]:
        for side in results.sides:
            answered = len(side.latencies_s)
            if not side.sent or side.failed or answered != side.sent:
                yield f"{side.contender.title}: of {side.sent} requests {answered} were answered, {side.failed} failed"
            if sum(side.served) != side.sent:
                yield f"{side.contender.title}: the servers counted {sum(side.served)} of {side.sent} requests"

    sent = sum(side.sent for side in results.sides)
    evidence = f"{sent:,} requests, each counted by the client that sent it and by the server that worked on it"
    return verdict("every request was answered once, under every policy", evidence, problems(), "loggos/balance/pool")


def fits_theory(results: PlanningResults) -> Proof:
    def problems() -> Iterator[str]:
        for one in results.compared:
            if abs(one.simulated / one.theory - 1) > THEORY_MARGIN:
                yield f"{one.choices} choices: {one.simulated:.3f} service times, theory {one.theory:.3f}"

    means = ", ".join(f"{one.simulated:.2f} ({one.theory:.2f})" for one in results.compared)
    evidence = f"{THEORY_CHOICES} choices at load {THEORY_LOAD}: {means} service times on average, in brackets the theory's"
    return verdict("choices do what theory says of them", evidence, problems(), "loggos/balance/simulation/supermarket.py")


def keeps_objective(results: PlanningResults) -> Proof:
    objective, node = results.plan.intent.objective, results.node

    def problems() -> Iterator[str]:
        if node.simulated_ms > objective.latency_ms:
            yield f"simulated, the {objective.words} is {node.simulated_ms:.1f} ms"
        if abs(node.simulated_ms / node.formula_ms - 1) > NODE_MARGIN:
            yield f"the formula says {node.formula_ms:.1f} ms, the simulation {node.simulated_ms:.1f} ms"

    evidence = (
        f"{objective.words} {node.simulated_ms:.1f} ms in a simulated node at {node.load_per_s:,.0f} requests/s "
        f"(scenario {node.scenario}), "
        f"{node.formula_ms:.1f} ms by formula; {objective.latency_ms:g} ms are allowed"
    )
    return verdict("after the losses the plan keeps its objective", evidence, problems(), "loggos/planner/plan/capacity.py")


def no_node_too_many(results: PlanningResults) -> Proof:
    chosen = results.plan.chosen
    least = chosen.binding.alive
    enough, fewer = surviving_nodes(results.plan, chosen.nodes), surviving_nodes(results.plan, chosen.nodes - 1)

    def problems() -> Iterator[str]:
        if enough < least:
            yield f"of {chosen.nodes} nodes {enough} are left, and {least} are needed"
        if fewer >= least and chosen.binding.nodes <= chosen.nodes - 1:
            yield f"{chosen.nodes - 1} nodes would do"

    must = f"{least} {chosen.kind.name} nodes must be left"
    evidence = f"{must}; of {chosen.nodes} it is {enough}, of {chosen.nodes - 1} only {fewer}"
    return verdict("the plan has no node too many", evidence, problems(), "loggos/planner/plan/node_count.py")


def verdict(title: str, evidence: str, problems: Iterator[str], look_at: str) -> Proof:
    found = list(problems)
    return Proof(title, not found, "; ".join(found) or evidence, look_at)
