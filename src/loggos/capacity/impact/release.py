"""The result of a dry run: whether a fleet file fits at each step of its release, and what the cluster survives afterwards."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from loggos.capacity.impact.engine import each_loss, released, what_if
from loggos.capacity.impact.inputs import ClusterState, Scenario
from loggos.capacity.impact.results import FAILURES, Effect, Impact, ReleaseFit
from loggos.fleet.placement.node_loss import NodeLoss
from loggos.fleet.placement.release import place_release
from loggos.fleet.specs.workloads import QueueSpec, WorkloadSpec

OTHERS: Final = "(other workloads)"  # stands for those that the user may not view
Outcome = TypeVar("Outcome", bound=NodeLoss)


def release_fit(
    state: ClusterState, specs: Sequence[WorkloadSpec], queues: Sequence[QueueSpec], changed: Collection[str]
) -> ReleaseFit:
    """Return how valid specifications would fit. The workloads in `changed` get fresh tasks."""
    command, rollout, services, tasks, after = place_release(state.tables, specs, queues, changed)
    state = released(state, after, changed)
    losses = each_loss(state, Scenario())
    fits = all(each.fits for each in (command, services, *tasks) if each)
    survives = services.fits and all(each.fits for each in losses)
    return ReleaseFit(fits, survives, command, rollout, services, tasks, losses, what_if(state, Scenario()))


def masked(fit: ReleaseFit, is_visible: Callable[[str], bool]) -> ReleaseFit:
    """Return the result without the names of the workloads that a user may not view."""

    def counts(by_name: dict[str, int]) -> dict[str, int]:
        hidden = sum(count for name, count in by_name.items() if not is_visible(name))
        return {name: count for name, count in by_name.items() if is_visible(name)} | ({OTHERS: hidden} if hidden else {})

    def placement(outcome: Outcome) -> Outcome:
        obstacles = {name: each for name, each in outcome.obstacles.items() if is_visible(name)}
        outcome = replace(outcome, waiting=counts(outcome.waiting), obstacles=obstacles)
        return replace(outcome, unplaced=counts(outcome.unplaced), evicted=counts(outcome.evicted))

    def effect(one: Effect) -> Effect:
        if one.kind != "quorum" and not is_visible(one.name):
            return Effect("service", OTHERS, one.fate)
        return replace(one, why="it depends on another workload", cause="") if one.cause and not is_visible(one.cause) else one

    def impact(whole: Impact) -> Impact:
        effects = [each for each in dict.fromkeys(map(effect, whole.effects)) if each.name != OTHERS or each.fate in FAILURES]
        lost = [each for each in whole.lost if is_visible(each.workload)]
        return replace(placement(whole), effects=effects, lost=lost, limits=[], unknown=[], unmeasured=[])

    return replace(
        fit,
        command=fit.command and placement(fit.command),
        rollout=fit.rollout and placement(fit.rollout),
        services=placement(fit.services),
        tasks=list(map(placement, fit.tasks)),
        losses=list(map(impact, fit.losses)),
        impact=fit.impact and impact(fit.impact),
    )
