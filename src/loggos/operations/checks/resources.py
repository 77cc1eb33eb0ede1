"""Finds the resources that have been scarce for longer than a burst takes."""

from __future__ import annotations

from collections.abc import Sequence

from loggos.capacity.planning.resources_client import ask_resources
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.records import Needs, Resource, Resources
from loggos.fleet.resources.wording import evidence, headline, remedy
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem
from loggos.operations.problems.wording import named_link, node_link


def check_resources(target: Target, former: Sequence[Problem]) -> list[Problem]:
    """Return a problem for each resource whose scarcity lasts."""
    found = ask_resources(target.fleet)
    return list(former) if found is None else resource_problems(found, former)


def resource_problems(found: Resources, former: Sequence[Problem]) -> list[Problem]:
    """Return the problems that follow `former`. One stays while any wait lasts, or a node that may show it is missing."""
    known = {each.key for each in former}
    problems: dict[str, Problem] = {}
    for resource in sorted(found.resources, key=lambda each: each.wait):  # of an owner's parts, the longest wait is shown
        if resource.is_scarce and resource.kind in KINDS and KINDS[resource.kind].problem:
            present = _problem(resource)
            if resource.is_lasting or present.key in known:
                problems[present.key] = present
    for each in former:
        if _is_unreported(each, found):
            problems.setdefault(each.key, each)
    return list(problems.values())


def _is_unreported(former: Problem, found: Resources) -> bool:
    """Return whether only a missing node could show that a problem has ended."""
    kinds = {name for name, kind in KINDS.items() if kind.problem == former.kind}
    if any(each.kind in kinds and each.owner == former.subject for each in found.resources):
        return False
    if any(KINDS[name].scope == "node" for name in kinds):
        return former.subject in map(str, found.missing)
    return any(node in found.missing for node in found.needs.get(former.subject, Needs()).nodes)


def _problem(resource: Resource) -> Problem:
    link = node_link(int(resource.owner)) if resource.is_of_node else named_link("services", resource.owner)
    return problem(KINDS[resource.kind].problem, resource.owner, headline(resource), evidence(resource), remedy(resource), link)
