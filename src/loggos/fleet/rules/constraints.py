"""Label constraints as the scheduler understands them, for the control process, which does not import the scheduler."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from typing import Final

from loggos.fleet.specs.levels import FULL_DISK_LEVEL
from loggos.fleet.specs.workloads import LabelConstraint, WorkloadSpec
from loggos.fleet.state.table_rows import FleetNode

_TESTS: Final = ("=", "!=", "in", "exists", ">=", "<=")


def constraint_problem(constraint: LabelConstraint) -> str:
    """Return what is wrong with a constraint, or ""."""
    test = constraint.test
    if test not in _TESTS:
        return f"a constraint has the test {test[:80]!r}: use one of {', '.join(_TESTS)}"
    wanted = {"exists": 0, "in": max(1, len(constraint.values))}.get(test, 1)
    if len(constraint.values) != wanted:
        return f"a constraint with {test} takes {wanted} values, not {len(constraint.values)}"
    if test in (">=", "<=") and math.isnan(_number(constraint.values[0])):
        return f"a constraint with {test} takes a number, not {constraint.values[0][:80]!r}"
    return ""


def admits(node: FleetNode, spec: WorkloadSpec) -> bool:
    """Return whether a node's labels and taints allow a workload's tasks."""
    labels = dict(node.offer.labels)
    is_tolerated = all(taint in spec.tolerates for taint in node.offer.taints)
    return is_tolerated and all(_holds(constraint, labels.get(constraint.label)) for constraint in spec.constraints)


def is_open_to(node: FleetNode, spec: WorkloadSpec) -> bool:
    """Return whether a node takes a workload's tasks, if it has room."""
    return node.is_open and admits(node, spec)


def ignores_low_disk(spec: WorkloadSpec, level: int) -> bool:
    """Return whether a task is a session on a database, which needs hardly any disk space and can free some."""
    session = spec.session
    return level >= FULL_DISK_LEVEL and session is not None and not session.is_drill and session.workload in spec.uses


def candidate_nodes(nodes: Iterable[FleetNode], spec: WorkloadSpec, failed_on: Collection[int] = ()) -> list[FleetNode]:
    """Return the nodes that take a task if they have room. Those that it has `failed_on` count only if there is no other."""
    found = [node for node in nodes if is_open_to(node, spec)]
    return [node for node in found if node.node not in failed_on] or found


def _holds(constraint: LabelConstraint, value: str | None) -> bool:
    if constraint.test == "!=":
        return value not in constraint.values
    if value is None:
        return False
    if constraint.test == ">=":
        return _number(value) >= _number(constraint.values[0])
    if constraint.test == "<=":
        return _number(value) <= _number(constraint.values[0])
    return constraint.test == "exists" or value in constraint.values


def _number(text: str) -> float:
    """Parse a number. Anything else is NaN, with which every comparison is false."""
    try:
        return float(text)
    except ValueError:
        return math.nan
