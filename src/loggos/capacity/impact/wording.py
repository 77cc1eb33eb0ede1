"""Puts an impact into words, for the commands and the console."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from loggos.base.plurals import counted
from loggos.capacity.impact.results import Answer, Effect, Impact, Need
from loggos.fleet.state.headroom import figure, rate

CLAUSES_MAX: Final = 3  # in one sentence; tables have the rest
HOLDS: Final = {"fails": "no", "unknown": "unknown", "survives": "yes"}  # by verdict, the worst first
NEED_COLUMNS: Final = ("", "headroom today", "planned requests/s", "replicas", "needed")
ONE_NODE: Final = (
    "The cluster has one node, so nothing would run after its loss, and its data would be gone unless you have a backup."
    " Three nodes survive the loss of one."
)
_VERBS: Final = {  # for one thing, and for several
    "serves": ("keeps serving", "keep serving"),
    "pauses": ("pauses", "pause"),
    "degraded": ("has fewer replicas", "have fewer replicas"),
    "unknown": ("may not keep serving", "may not keep serving"),
    "failing": ("fails its requests", "fail their requests"),
    "unreachable": ("loses visitors", "lose visitors"),
    "overloaded": ("is overloaded", "are overloaded"),
    "read-only": ("takes no writes", "take no writes"),
    "stops": ("stops", "stop"),
}


def clause(effect: Effect) -> str:
    """Return an effect with its reason, such as "db stops (a replica does not move, ...)"."""
    if effect.kind == "quorum":
        return f"the quorum is {'lost' if effect.fate == 'stops' else 'not known'} ({effect.why})"
    return _brief(effect) + f" ({effect.why})" * bool(effect.why)


def _brief(effect: Effect) -> str:
    is_plural = effect.kind in ("partitions", "blocks", "files") and not effect.name.startswith("1 ")
    return f"{effect.name} {_VERBS[effect.fate][is_plural or effect.name.startswith('(')]}"


def summary(impact: Impact) -> str:
    """Return what fails or is not known, as a phrase, or "" if there is nothing. It gives the reason of the first only."""
    effects = impact.failures if not impact.fits else [each for each in impact.effects if each.fate == "unknown"]
    effects = sorted((each for each in effects if each.name not in impact.unplaced), key=lambda each: bool(each.cause))
    parts = [*filter(None, [impact.summary()]), *map(clause, effects[:1]), *map(_brief, effects[1:])]
    parts += [f"the use exceeds the {each}" for each in impact.exceeded[:1]]
    return _listed(parts)


def outcome(impact: Impact) -> str:
    """Return what fails, is not known or is disturbed, as a phrase, or "" if everything keeps serving."""
    if impact.verdict != "survives":
        return summary(impact) or "; ".join(impact.unknown)
    return _listed([_brief(each) for each in impact.effects if each.fate != "serves" and each.kind != "quorum"])


def _listed(parts: Sequence[str]) -> str:
    return ", ".join(parts[:CLAUSES_MAX]) + f", and {len(parts) - CLAUSES_MAX} more" * (len(parts) > CLAUSES_MAX)


def verdict_sentence(impact: Impact) -> str:
    """Return the verdict in a sentence."""
    if impact.verdict == "fails":
        return f"This does not hold: {outcome(impact)}."
    if impact.verdict == "unknown":
        is_rest_known = not impact.unknown and all(each.kind != "quorum" or each.fate != "unknown" for each in impact.effects)
        return f"It is not known whether this holds: {outcome(impact)}." + " Everything else holds." * is_rest_known
    return f"This holds, although {outcome(impact)}." if outcome(impact) else "This holds: everything keeps serving."


def binding_sentence(impact: Impact, load: float = 1.0) -> str:
    """Return what binds first, or "" if nothing is known to. `load` is that of the scenario."""
    if not impact.limits:
        return ""
    first = impact.limits[0]
    if first.share <= 1 and any(each.fate == "stops" for each in impact.effects):
        return ""  # what stops uses nothing, so the room that is left says nothing about the load
    sentence = f"The tightest limit is the {first}."
    if first.grows:
        factor = load / first.share
        when = f"at about {figure(factor)} times" if factor < 100 else "beyond 100 times"
        sentence = f"What binds first, {when} the busy load, is the {first}."
    doubted = [each.name for each in impact.effects if each.fate == "unknown" and each.replicas and not each.cause]
    if names := sorted({*impact.unmeasured, *doubted}):
        remedy = ": `loggos plan measure` finds it" * (names == impact.unmeasured)
        sentence += f" The limit of {_listed(names)} is not known, and may be lower{remedy}."
    return sentence


def losses_sentence(losses: Sequence[Impact], nodes: int) -> str:
    """Return the verdict on the loss of each node of a cluster that has `nodes`."""
    if nodes == 1:
        return ONE_NODE
    failed = [each for each in losses if not each.fits]
    if failed:
        which = "even one node" if len(failed) == len(losses) else f"node {' or '.join(str(each.node) for each in failed)}"
        return f"The cluster does not survive the loss of {which}. Without node {failed[0].node}, {summary(failed[0])}."
    if unknown := next((each for each in losses if each.verdict == "unknown"), None):
        return f"It is not known whether the cluster survives the loss of node {unknown.node}: {outcome(unknown)}."
    return "The cluster survives the loss of any one node."


def need_sentences(found: Answer) -> list[str]:
    """Return the replicas and machines that the load needs, or the bottleneck that no number of replicas helps."""
    sentences = list(filter(None, map(_need_sentence, found.needs)))
    if found.more_nodes is None:
        sentences.append("Further nodes like the largest would not help: the services need larger nodes, or other settings.")
    elif found.more_nodes:
        is_bound = any(each.headroom.is_lower_bound and (each.needed or 0) > each.replicas for each in found.needs)
        need = "may need" if is_bound else "need"
        sentences.append(f"The services {need} {counted(found.more_nodes, 'more node')} like the largest, without a spare.")
    return sentences


def _need_sentence(need: Need) -> str:
    name = need.headroom.service
    if need.bottleneck:
        return (
            f"More replicas do not help {name}, because {need.bottleneck} saturates at {rate(need.headroom.shared_per_s or 0)}."
        )
    if need.needed is None or need.needed <= need.replicas or need.headroom.is_lower_bound:
        return ""
    wanted = f"{_bound(need)}{counted(need.needed, 'replica')}"
    has = f"would have {need.replicas}" + (f": {need.obstacle}" if need.obstacle else ": raise its `replicas`")
    return f"Service {name} needs {wanted} for {rate(need.load_per_s)} ({need.headroom.basis}), and {has}."


def _bound(need: Need) -> str:
    return "at least " if need.headroom.is_saturated else "at most " if need.headroom.is_lower_bound and need.needed != 1 else ""


def need_evidence(needs: Sequence[Need]) -> list[str]:
    """Return where each service's headroom comes from, and what limits it."""
    rooms = [each.headroom for each in needs if each.headroom.evidence]
    return [f"{one.service}: {one.evidence}" + f" It is limited by {one.limit_words}." * bool(one.limit_words) for one in rooms]


def need_row(need: Need) -> tuple[str, ...]:
    """Return the cells of NEED_COLUMNS."""
    needed = "no number" if need.bottleneck else "unknown" if need.needed is None else f"{_bound(need)}{need.needed}"
    return need.headroom.service, need.headroom.summary(), figure(need.load_per_s), str(need.replicas), needed
