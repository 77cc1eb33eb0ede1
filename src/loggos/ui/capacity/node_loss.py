"""Whether today's services fit after the loss of a node. This needs no history and no optional package."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from loggos.fleet.history.forecasts import PlanInputs
from loggos.fleet.placement.node_loss import NodeLoss, fit_without_each_node
from loggos.ui.area import Problem
from loggos.ui.clients import Clients
from loggos.ui.fleet.reads import NO_QUORUM
from loggos.ui.request import Request

FIT_AGE_S: Final = 60.0  # an agent sends all tasks, and the console runs the scheduler once for each node
NAMES_MAX: Final = 5  # of services in a problem, which should fit into a line


class _Fit(NamedTuple):
    losses: list[NodeLoss]
    is_current: bool


def _read_fit(clients: Clients) -> _Fit:
    with clients.fleet() as fleet:
        inputs = msgspec.convert(fleet.call("plan.inputs"), PlanInputs)
    return _Fit(fit_without_each_node(inputs.tables), inputs.is_current)


def losses_of(request: Request) -> list[NodeLoss]:
    """Return the outcome with all usable nodes, and then without each."""
    fit = request.read("Capacity", _read_fit, age_s=FIT_AGE_S)
    if not fit.is_current:
        request.mark_stale("Capacity", NO_QUORUM)
    return fit.losses


def problems(request: Request) -> list[Problem]:
    """Warn if the loss of a node could not be absorbed. What does not even fit today is among the fleet's problems."""
    today, *losses = losses_of(request)
    failed = next((loss for loss in losses if not loss.fits), None)
    if failed is None or not today.fits or len(losses) == 1:  # a single node is not meant to survive its own loss
        return []
    names = sorted(failed.unplaced | failed.evicted)
    listed = ", ".join(names[:NAMES_MAX]) + (" and others" if names[NAMES_MAX:] else "")
    cause = f"Without node {failed.node}, there is no place for replicas of {listed}"
    remedy = "Add a node, reserve less `cpu` or `memory`, or loosen `constraints`"
    return [Problem("The services would not fit after the loss of a node", cause, remedy, "/capacity")]
