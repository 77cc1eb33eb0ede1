"""Converts the results of `loggos plan make` and `loggos plan advise` to JSON-compatible data.

An estimate becomes {value, low, high}. NaN and infinity become None, because JSON has neither.
"""

from __future__ import annotations

from math import isfinite
from typing import Any

from loggos.planner.advise.advice import Advice
from loggos.planner.plan.crosschecks import crosschecks
from loggos.planner.plan.make import Plan, PlanOption, Refusal
from loggos.planner.plan.sensitivity import sensitivity
from loggos.planner.types import Estimate


def finite_or_none(value: float) -> float | None:
    """Return the value, or None if it is NaN or infinite, which JSON cannot represent."""
    return value if isfinite(value) else None


def estimate_to_dict(estimate: Estimate) -> dict[str, float | None]:
    """Return an estimate as {value, low, high}."""
    return {"value": finite_or_none(estimate.value), "low": finite_or_none(estimate.low), "high": finite_or_none(estimate.high)}


def plan_to_dict(answer: Plan | Refusal) -> dict[str, Any]:
    """Return the data that `loggos plan make --json` prints."""
    if isinstance(answer, Refusal):
        return {"name": answer.intent.name, "plan": None, "why": list(answer.why), "nearly": list(answer.nearly)}
    return {
        "name": answer.intent.name,
        "plan": option_to_dict(answer.chosen),
        "nodes_per_zone": [list(region) for region in answer.per_zone],
        "because": [requirement._asdict() for requirement in (*answer.chosen.binding.requirements, *answer.chosen.binding.steps)],
        "groups": {key: group._asdict() for key, group in answer.groups.items()},
        "partitions": answer.partitions._asdict() if answer.partitions is not None else None,
        "load": {"source": answer.expected.source, **estimate_to_dict(answer.expected.load)},
        "scenarios": [scenario._asdict() for scenario in answer.expected.scenarios],
        "not_carried": answer.unreached,
        "alternatives": [option_to_dict(option) for option in answer.options[1:]],
        "impossible": [{"type": one.kind.name, "scenario": one.scenario, "why": one.why} for one in answer.impossible],
        "sensitivity": [change._asdict() for change in sensitivity(answer)],
        "crosschecks": [check._asdict() for check in crosschecks(answer)],
        "notes": list(answer.notes),
    }


def option_to_dict(option: PlanOption) -> dict[str, Any]:
    """Return one candidate cluster of a capacity plan (machine type, size, cost and performance) as JSON-compatible data."""
    return {
        "type": option.kind.name,
        "nodes": option.nodes,
        "left_after_losses": option.alive,
        "cost_per_month": option.cost,
        "regret": finite_or_none(option.regret),
        "latency_ms": estimate_to_dict(option.latency_ms),
        "latency_after_losses_ms": estimate_to_dict(option.after_loss_ms),
        "utilisation": estimate_to_dict(option.utilisation),
        "slack": finite_or_none(option.slack),
        "availability": option.availability,
        "fails_in": list(option.fails),
    }


def advice_to_dict(advice: Advice) -> dict[str, Any]:
    """Return the data that `loggos plan advise --json` prints."""
    return {
        "name": advice.needs.name,
        "summary": advice.summary,
        "meets": advice.meets,
        "services": [
            {
                "service": verdict.service.name,
                "state": verdict.service.state,
                "answer": verdict.answer,
                "instead": verdict.instead,
                "why": list(verdict.why),
                "configure": list(verdict.configure),
                "give_up": list(verdict.give_up),
                "limits": list(verdict.limits),
                "measure": list(verdict.measure),
            }
            for verdict in advice.verdicts
        ],
        "layouts": [
            {"regions": dict(zip(advice.needs.regions, layout.voters, strict=True)), **layout._asdict()}
            for layout in advice.layouts
        ],
    }
