"""Finds the resources that have been scarce for longer than a burst takes."""

from __future__ import annotations

from collections.abc import Sequence

from loggos.client.fleet.api import FleetClient
from loggos.fleet.resources.kinds import KINDS
from loggos.fleet.resources.records import Resource, Resources
from loggos.fleet.resources.wording import evidence, headline, remedy
from loggos.operations.capacity.resources_client import ask_resources
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import Problem
from loggos.operations.problems.wording import named_link, node_link


def check_resources(target: Target, former: Sequence[Problem]) -> list[Problem]:
    """Return a problem for each resource whose scarcity lasts."""
    with FleetClient(target.servers("zookeeper"), target.profile) as fleet:
        found = ask_resources(fleet)
    return list(former) if found is None else resource_problems(found, former)


def resource_problems(found: Resources, former: Sequence[Problem]) -> list[Problem]:
    """Return the problems that follow `former`. One stays while any wait lasts, or a node that may show it is missing."""
    known = {each.key for each in former}
    missing = {str(node) for node in found.missing}
    problems: dict[str, Problem] = {}
    for resource in sorted(found.resources, key=lambda each: each.wait):  # of an owner's parts, the longest wait is shown
        if resource.is_scarce and resource.kind in KINDS and KINDS[resource.kind].problem:
            present = _problem(resource)
            if resource.is_lasting or present.key in known:
                problems[present.key] = present
    of_nodes = {kind.problem for kind in KINDS.values() if kind.scope == "node"}
    for each in former:
        is_unknown = each.subject in missing if each.kind in of_nodes else bool(missing)
        if is_unknown:
            problems.setdefault(each.key, each)
    return list(problems.values())


def _problem(resource: Resource) -> Problem:
    link = node_link(int(resource.owner)) if resource.is_of_node else named_link("services", resource.owner)
    return problem(KINDS[resource.kind].problem, resource.owner, headline(resource), evidence(resource), remedy(resource), link)
