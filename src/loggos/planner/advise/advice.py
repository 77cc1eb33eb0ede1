"""Needs to advice: which services, in which state, configured how, why, and what is given up.

Rules: a service is named only if something that it does is needed; one that is not built yet is never called fitting, and what
to use today is said with it; a need beyond a service's measured reach is a limit, with the figure. Pure; the same needs give the
same advice. The rules themselves are data in rules.py.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, Literal

from loggos.planner.advise import voter_layouts
from loggos.planner.advise.requirements import Needs, check
from loggos.planner.advise.rules import RULES, USES_BY_SERVICE, RuleContext
from loggos.planner.advise.service_catalog import SERVICES, CatalogEntry
from loggos.planner.advise.voter_layouts import VoterLayout

Answer = Literal["use it", "use it when it is built", "use something else"]
RULE_KINDS: Final = ("why", "configure", "give up", "limit", "measure")


@dataclass(frozen=True, slots=True)
class ServiceVerdict:
    """What is said of one service."""

    service: CatalogEntry
    answer: Answer
    why: tuple[str, ...]
    configure: tuple[str, ...]
    give_up: tuple[str, ...]
    limits: tuple[str, ...]
    measure: tuple[str, ...]

    @property
    def instead(self) -> str:
        """What to use today, if this service is not the answer today; empty otherwise."""
        if self.answer == "use it":
            return ""
        return self.service.beyond if self.answer == "use something else" and self.service.beyond else self.service.instead


@dataclass(frozen=True, slots=True)
class Advice:
    """`layouts`: where voters could go, the recommended one first; empty when nothing needs a cell of its own. `meets`: it
    survives and is available as asked."""

    needs: Needs
    verdicts: tuple[ServiceVerdict, ...]
    layouts: tuple[VoterLayout, ...]
    meets: bool

    @property
    def fits(self) -> bool:
        """Everything that is needed can be had from Loggos today, as it was asked for."""
        return self.meets and all(verdict.answer == "use it" for verdict in self.verdicts)

    @property
    def summary(self) -> str:
        """The answer in a sentence or two."""
        by_answer = {answer: [v for v in self.verdicts if v.answer == answer] for answer in ANSWERS}
        parts = []
        for answer, verdicts in by_answer.items():
            if verdicts:
                names = [f"{v.service.name} ({v.instead} today)" if v.instead else v.service.name for v in verdicts]
                parts.append(f"{ANSWERS[answer]} {', '.join(names)}")
        text = "; ".join(parts)
        if not self.meets:
            why = voter_layouts.explain_infeasible(self.needs)
            text += f". {why[:1].upper()}{why[1:]}" if why else ". No layout of voters survives and is available as asked"
            text += "; the layouts below are what nearly does"
        return text[:1].upper() + text[1:] + "."


ANSWERS: Final[dict[Answer, str]] = {
    "use it": "Loggos does today:",
    "use it when it is built": "planned, not built yet:",
    "use something else": "beyond Loggos:",
}


def advise(needs: Needs) -> Advice:
    """Advice for these needs; InputError if they contradict themselves."""
    check(needs)
    found = voter_layouts.ranked_layouts(needs)
    situation = RuleContext(needs, found[0])
    wanted = [service for service in SERVICES if needs.uses_any(*USES_BY_SERVICE[service.name])]
    verdicts = tuple(evaluate_service(service, situation) for service in wanted)
    needs_cluster = any(v.service.name == "coordination" for v in verdicts)
    shown = tuple(voter_layouts.select_alternatives(needs, found)) if needs_cluster else ()
    return Advice(needs, verdicts, shown, not needs_cluster or voter_layouts.meets_needs(needs, found[0]))


def evaluate_service(service: CatalogEntry, situation: RuleContext) -> ServiceVerdict:
    """Every rule of the service that applies."""
    parts: dict[str, list[str]] = {kind: [] for kind in RULE_KINDS}
    for rule in RULES:
        if rule.service == service.name and rule.when(situation):
            parts[rule.kind].append(rule.text(situation))
    answer: Answer = "use it"
    if parts["limit"]:
        answer = "use something else"
    elif service.state == "planned":
        answer = "use it when it is built"
    return ServiceVerdict(service, answer, *(tuple(parts[kind]) for kind in RULE_KINDS))
