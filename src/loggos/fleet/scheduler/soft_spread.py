"""Soft spread: ranks the nodes that fit a task by how many of its siblings they and their domains already have.

The job's own tasks count before those of its family. During a rolling update the family's older tasks are about to stop, so this
order leaves the replicas evenly spread at the end. Tasks on closed nodes do not count, since they are about to move.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Sequence

from loggos.fleet.scheduler.candidates import NodeChoice
from loggos.fleet.scheduler.fleet import Fleet, JobState
from loggos.fleet.scheduler.node_state import NodeState

Option = tuple[NodeState, NodeChoice]


def least_crowded(fleet: Fleet, state: JobState, options: Sequence[Option], count: int) -> list[Option]:
    """Return the `count` best `options` for the next task of the job `state`. Among equally crowded nodes the score decides."""
    rule = state.job.soft_spread
    assert rule is not None
    own = state.domain_counts("")
    family = _on_nodes(fleet.families[rule.family].values())
    own_domains = _in_domains(fleet, own, rule.key)
    family_domains = _in_domains(fleet, family, rule.key)

    def crowding(option: Option) -> tuple[int, int, int, int, NodeChoice]:
        node = option[0].node
        where = node.labels.get(rule.key)
        return own_domains.get(where, 0), family_domains.get(where, 0), own.get(node.name, 0), family.get(node.name, 0), option[1]

    return heapq.nsmallest(count, options, key=crowding)


def _on_nodes(states: Iterable[JobState]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for state in states:
        counts.update(state.domain_counts(""))
    return counts


def _in_domains(fleet: Fleet, on_nodes: dict[str, int], key: str) -> Counter[str | None]:
    """Sum the tasks of open nodes by their value of the label `key`. The nodes without that label are one more domain."""
    counts: Counter[str | None] = Counter()
    if key:
        for name, count in on_nodes.items():
            if not count:
                continue
            node = fleet.by_name[name].node
            if node.open:
                counts[node.labels.get(key)] += count
    return counts
