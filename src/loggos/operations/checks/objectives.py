"""Finds the services that miss their objectives."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.base.errors import LoggosError
from loggos.capacity.planning.resources_client import ask_resources
from loggos.fleet.objectives.burn import HOUR_S
from loggos.fleet.objectives.standing import Standing, Standings
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.records import Resource, Resources
from loggos.fleet.resources.wording import headline
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem, Severity
from loggos.operations.problems.waits import RECOVERING
from loggos.operations.problems.wording import named_link, named_nodes

_MORE_REPLICAS: Final = (
    "add replicas with `loggos fleet scale {name} REPLICAS` or `autoscale`, or give each replica more workers. "
    "If its traffic has not risen, its requests have become slower: check what it uses, and its last release"
)


def fetch_standings(target: Target) -> Standings:
    """Return the standing of every routed service."""
    return msgspec.convert(target.fleet.call("objectives.standing"), Standings, str_keys=True)


def check_objectives(target: Target, former: Sequence[Problem]) -> list[Problem]:
    """Return a problem for each service that burns its error budget, misses for lack of a resource, or has not recovered."""
    standings = fetch_standings(target)
    resources = None
    if any(each.burn or each.state == "missed" for each in standings.services):
        with suppress(LoggosError, OSError):
            resources = ask_resources(target.fleet)  # without them, only the remedy is less exact
    return objective_problems(standings, former, resources)


def objective_problems(standings: Standings, former: Sequence[Problem], resources: Resources | None = None) -> list[Problem]:
    """Return the problems that follow `former`. One keeps its first sentence, since the history forgets when it began."""
    known = {each.subject: each for each in former}
    found = []
    for standing in standings.services:
        before = known.get(standing.service)
        scarce = resources.waited_for([standing.service]) if resources else []
        has_lasting_cause = any(each.is_lasting and not KINDS[each.kind].must_grow for each in scarce)  # so it will burn
        if standing.burn or (standing.state == "missed" and (before or has_lasting_cause)):
            obstacle = resources.obstacle(standing.service, must_last=False) if resources else None
            awaited = next((each for each in scarce if not each.is_of_node and not KINDS[each.kind].must_grow), None)
            now = _problem(standing, obstacle, awaited)
            found.append(replace(now, what=before.what) if before else now)
            if standing.burn != "fast":
                severity = before.severity if before and not standing.is_recovering else Severity.WARNING
                found[-1] = replace(found[-1], severity=severity)
        elif before and not _has_ended(standing, standings):
            found.append(before)
    return found


def _has_ended(standing: Standing, standings: Standings) -> bool:
    if standing.recovered_s >= standings.time_s - HOUR_S:
        return True
    return not standings.missing and (standing.state == "met" or standing.is_clean)  # the misses may be on a missing node


def _problem(standing: Standing, obstacle: Resource | None, awaited: Resource | None) -> Problem:
    """`awaited` is what its requests wait for at present, which shows before they fail."""
    name = standing.service
    began = datetime.fromtimestamp(standing.since_s, UTC)
    what = f"Service {name} has missed its objective since {began:%Y-%m-%d %H:%M} UTC"
    cause = f"{standing.summary}. The objective is {standing.goal}"
    remedy = f"read `loggos fleet logs {name}`, and check what it uses. If a release is the cause, revert it"
    if standing.is_recovering and awaited is None:
        remedy = RECOVERING
    elif standing.failing_nodes and not standing.last_5m.missed:
        remedy = f"check the proxy of {named_nodes(standing.failing_nodes)} with `loggos fleet why proxy`. Then {remedy}"
    elif obstacle is not None:
        cause = f"{headline(obstacle)}. {cause}"
        remedy = f"end that first, since further replicas may only add to the wait. `loggos fleet why {name}` shows how"
    elif standing.is_recovering and awaited is not None:
        cause = f"{headline(awaited)}. {cause}"
        remedy = _MORE_REPLICAS.format(name=name)
    elif standing.is_overloaded:
        remedy = _MORE_REPLICAS.format(name=name)
    elif 2 * standing.last_5m.slow > standing.last_5m.missed:
        remedy = f"see with `loggos top` whether it needs more replicas or CPU. Otherwise {remedy}"
    release = standing.release and f" ({standing.release})"
    return problem("objective_missed", name, what + release, cause, remedy, named_link("services", name))
