"""Affinity, anti-affinity and topology spread: a job's requirements on where other tasks run.

- Anti-affinity is symmetric: if job A avoids job B, later tasks of B also avoid A.
- A domain is a set of nodes with the same value of a label, such as a zone. A node without the label is in no domain, so it
  satisfies neither affinity nor spread.
- Skew is measured against the emptiest domain that the job's constraints and tolerations allow, even if that domain has no free
  resources.
"""

from __future__ import annotations

from collections.abc import Sequence

from loggos.fleet.scheduler.candidates import NodeFilter
from loggos.fleet.scheduler.fleet import Fleet, JobState, domain
from loggos.fleet.scheduler.node_state import Devices, NodeState
from loggos.fleet.scheduler.specs import Affinity, Spread

Rule = Affinity | Spread


class Topology:
    """A scheduler component that checks on which nodes a job's affinity, anti-affinity and spread rules let it place a task."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self._domains: dict[tuple[int, str], tuple[int, Sequence[str]]] = {}

    def rules(self, state: JobState) -> list[Rule]:
        """Return the job's own affinity and spread rules, and the anti-affinity that other jobs impose on it."""
        return [*state.job.affinity, *state.job.spread, *self.fleet.anti_affinity.get(state.job.name, ())]

    def accept(self, state: JobState) -> NodeFilter | None:
        """Return a filter for the nodes that affinity and spread rules allow for the job's next task, or None if it has no rules.

        The filter is valid until the next placement.
        """
        rules = self.rules(state)
        if not rules:
            return None
        lowest_counts = {rule: self._lowest_count(state, rule) for rule in state.job.spread}

        def accepted(node_state: NodeState, devices: Devices) -> bool:
            return all(self._holds(state, rule, node_state, lowest_counts) for rule in rules)

        return accepted

    def violations(self, state: JobState, node_state: NodeState) -> list[str]:
        """Return descriptions of the affinity and spread rules that forbid the job's next task on this node."""
        lowest_counts = {rule: self._lowest_count(state, rule) for rule in state.job.spread}
        return [describe_rule(rule) for rule in self.rules(state) if not self._holds(state, rule, node_state, lowest_counts)]

    def _holds(self, state: JobState, rule: Rule, node_state: NodeState, lowest_counts: dict[Spread, int]) -> bool:
        own_domain = domain(node_state, rule.key)
        if isinstance(rule, Spread):
            if own_domain is None:
                return False
            count_after = state.domain_counts(rule.key).get(own_domain, 0) + 1
            return count_after - lowest_counts[rule] <= rule.skew
        other = self.fleet.jobs.get(rule.job)
        has_other_job = other is not None and own_domain is not None and other.domain_counts(rule.key).get(own_domain, 0) > 0
        if not rule.near:
            return not has_other_job
        first_of_its_own = rule.job == state.job.name and not state.running
        return has_other_job or (first_of_its_own and own_domain is not None)

    def _lowest_count(self, state: JobState, rule: Spread) -> int:
        """Return the lowest number of the job's tasks in any zone (or other value of the rule's label) that the job may use."""
        counts = state.domain_counts(rule.key)
        return min((counts.get(name, 0) for name in self._usable(state, rule.key)), default=0)

    def _usable(self, state: JobState, key: str) -> Sequence[str]:
        cache_key = (state.shape.number, key)
        seen, domains = self._domains.get(cache_key, (-1, ()))
        if seen != self.fleet.nodes_seen:
            usable = [domain(node_state, key) for node_state in self.fleet.nodes() if state.shape.may_use(node_state.node)]
            domains = list(dict.fromkeys(name for name in usable if name is not None))
            self._domains[cache_key] = (self.fleet.nodes_seen, domains)
        return domains


def describe_rule(rule: Rule) -> str:
    """Return a short description of an affinity or spread rule, to explain why a job is pending."""
    over = rule.key or "node"
    if isinstance(rule, Spread):
        return f"spread over {over} with skew {rule.skew}"
    return f"{'affinity to' if rule.near else 'anti-affinity to'} {rule.job} by {over}"
