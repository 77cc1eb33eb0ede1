"""Combines the verdicts on a service's visitors and on its probes into its standing, and puts them into words, without I/O."""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

import msgspec

from loggos.base.durations import duration
from loggos.base.plurals import counted
from loggos.fleet.objectives.burn import EVIDENCE, HISTORY_S, HOUR_S, QUIET_S, Step, Verdict, judge, total
from loggos.fleet.objectives.standing import Counts, Standing
from loggos.fleet.objectives.unanswered import judge_unanswered, with_all_unanswered, without_unanswered
from loggos.fleet.specs.goal import DEFAULT_AVAILABILITY, Goal

PROMPT_PER_S: Final = 0.1  # fewer requests reveal neither an outage within 5 minutes, nor 10 % of errors within an hour


class Probed(msgspec.Struct, frozen=True):
    """One node's verdict on a service's probe. `reason` says how the last probe that was not good ended."""

    verdict: Verdict = Verdict()
    reason: str = ""


class Evidence(NamedTuple):
    """What is known about one service."""

    steps: Sequence[Step]  # of its visitors
    covered_s: float
    probes: dict[int, Probed] = {}  # by node
    untimed: tuple[int, ...] = ()  # the nodes whose proxies count no slow requests
    release_times: Sequence[tuple[int, str]] = ()
    missing: tuple[int, ...] = ()  # the nodes that did not respond
    earlier: Sequence[Step] = ()  # the hours before `steps`
    lacks_probe: bool = False  # it could have one
    is_in_maintenance: bool = False
    has_queue: bool = False


def standing_of(service: str, goal: Goal, evidence: Evidence, now_s: int) -> Standing:
    """Return a service's standing. One miss is enough for "missed", and "met" needs that nothing is in doubt."""
    if evidence.is_in_maintenance:  # the proxies count none of those requests
        summary = "its application is in maintenance mode"
        last_5m, last_hour = (total(evidence.steps, now_s - span_s) for span_s in (300, HOUR_S))
        return Standing(service=service, goal=goal, state="unknown", summary=summary, last_5m=last_5m, last_hour=last_hour)
    visitors, steps = _judge_visitors(goal, evidence, now_s)
    probes = [each.verdict for each in evidence.probes.values()]
    if visitors.since_s and any(each.recovered_s + QUIET_S >= visitors.last_miss_s for each in probes):
        visitors = Verdict()  # the probes have failed together with the visitors, and have since recovered
    verdicts = [visitors, *probes]
    missed = [each for each in verdicts if each.state == "missed"]
    last_5m, last_hour = total(steps, now_s - 300), total(steps, now_s - HOUR_S)
    silent_s = now_s - steps[-1].end_s if steps else 0
    has_ceased = silent_s > QUIET_S and last_hour.requests * silent_s >= EVIDENCE * HOUR_S  # the proxy or DNS may have failed
    is_probe_met = any(each.state == "met" for each in probes)
    is_untimed = bool(goal.latency_s and evidence.untimed and visitors.counts.requests)
    is_unanswered = _is_unanswered(visitors, goal)
    is_in_doubt = is_untimed or any(each.since_s for each in verdicts)
    is_met = not (is_in_doubt or is_unanswered) and (is_probe_met or (visitors.state == "met" and not has_ceased))
    has_no_miss = not any(step.counts.missed for step in steps) and (is_probe_met or not is_unanswered)
    since_s = min((each.since_s for each in missed), default=0)
    step_s = next((step.end_s - since_s for step in steps if step.start_s == since_s), 0)
    clauses = [_of_visitors(visitors, total(steps, now_s - 60), goal, now_s), *_of_probes(evidence.probes)]
    if has_ceased and visitors.counts.requests:
        clauses[0] += f", but none has arrived for {duration(1000 * silent_s)}"
    if is_recovering := bool(missed) and all(each.is_recovering for each in missed):
        clauses.insert(0, "its requests succeed again, which must last for some minutes")
    if is_untimed:
        clauses.append(
            f"the proxy of {_nodes(evidence.untimed)} times no requests: if that lasts, run `loggos fleet restart proxy`"
        )
    if evidence.missing:
        clauses.append(f"the requests through {_nodes(evidence.missing)} are unknown, since their history cannot be read")
    failing = tuple(node for node, each in evidence.probes.items() if each.verdict.state == "missed")
    burns = {each.burn for each in missed}
    return Standing(
        service=service,
        goal=goal,
        state="missed" if missed else "met" if is_met else "unknown",
        summary="; ".join(clauses),
        burn="fast" if "fast" in burns else "slow" if "slow" in burns else "",
        since_s=since_s,
        since_step_s=step_s,
        release=_release_at(evidence.release_times, since_s, step_s) if missed else "",
        failing_nodes=failing if is_probe_met else (),
        recovered_s=max(each.recovered_s for each in verdicts),
        is_recovering=is_recovering,
        is_clean=evidence.covered_s >= HISTORY_S - HOUR_S and has_no_miss and not is_in_doubt,
        needs_probe=evidence.lacks_probe and max(last_5m.requests / 300, last_hour.requests / HOUR_S) < PROMPT_PER_S,
        has_queue=evidence.has_queue,
        is_overloaded=visitors.state == "missed" and (last_5m if last_5m.missed else visitors.counts).is_due_to_queue,
        last_5m=last_5m,
        last_hour=last_hour,
    )


def _judge_visitors(goal: Goal, evidence: Evidence, now_s: int) -> tuple[Verdict, Sequence[Step]]:
    """Return the verdict, and the steps with the requests that it takes for misses."""
    certain = evidence.steps if goal.latency_s else without_unanswered(evidence.steps)
    verdict = judge(certain, goal.availability, now_s, evidence.covered_s)
    if not any(step.counts.unanswered or step.left for step in evidence.steps):
        return verdict, certain
    steps, earlier = with_all_unanswered(evidence.steps), with_all_unanswered(evidence.earlier)
    verdict = judge_unanswered(verdict, steps, earlier, goal.availability, now_s, evidence.covered_s)
    return verdict, steps if verdict.state == "missed" and verdict.counts.unanswered else certain


def _is_unanswered(verdict: Verdict, goal: Goal) -> bool:
    """Return whether the requests without a response, although they are not known to be misses, would exceed the budget."""
    budget = 1 - min(goal.availability, DEFAULT_AVAILABILITY)
    return not verdict.since_s and verdict.counts.unanswered > budget * verdict.counts.requests


def _release_at(times: Sequence[tuple[int, str]], since_s: int, step_s: int) -> str:
    """Return the releases of the step in which a miss began, or else the last one before it."""
    if during := [name for time_s, name in sorted(times) if since_s + 10 < time_s < since_s + step_s]:
        return f"{' and '.join(during)}, applied at about that time"
    time_s, name = max((each for each in times if each[0] <= since_s + 10), default=(0, ""))
    return name and f"{name}, applied {duration(1000 * (since_s - time_s))} earlier"


def _nodes(nodes: Sequence[int]) -> str:
    return f"node{'s' * (len(nodes) > 1)} {', '.join(map(str, sorted(nodes)))}"


def _misses(counts: Counts, goal: Goal) -> str:
    were = "was" if counts.refused == 1 else "were"
    parts = {f"{were} refused by the proxy because the replicas were busy": counts.refused}
    for status, count in counts.statuses.items():
        parts[f"got status {status}"] = count - counts.refused if status == HTTPStatus.SERVICE_UNAVAILABLE else count
    parts["failed with another 5xx status" if counts.statuses else "got a 5xx status"] = counts.errors - sum(parts.values())
    parts[f"took longer than {goal.latency_text}"] = counts.slow
    parts["got no response"] = counts.unanswered
    text = ", ".join(f"{count:,} {what}" for what, count in parts.items() if count > 0)
    if counts.delayed and counts.is_due_to_queue:
        text += f"; {counts.delayed:,} waited in the proxy's queue"
    return text


def _of_visitors(verdict: Verdict, last_minute: Counts, goal: Goal, now_s: int) -> str:
    counts = verdict.counts
    requests = counted(counts.requests, "request")
    if verdict.since_s:
        verb = "missed the objective" if counts.slow else "failed"
        text = f"{counts.missed:,} of {requests} {verb} in the last {duration(1000 * (now_s - verdict.since_s))}"
        text += f" ({_misses(counts, goal)})"
        if verdict.state == "unknown":
            return f"{text}, which may be chance"
        has_worsened = 2 * last_minute.missed > last_minute.requests and 2 * counts.missed < counts.requests
        latest = f"{last_minute.missed:,} of {counted(last_minute.requests, 'request')} missed it in the last minute; "
        return latest * has_worsened + text
    if not counts.requests:
        return "no visitors were counted in the last hour"
    window = "in the last hour"
    if verdict.recovered_s > now_s - HOUR_S:
        window = f"since it recovered {duration(1000 * (now_s - verdict.recovered_s))} ago"
    if _is_unanswered(verdict, goal):
        advice = "" if goal.latency_s else ": unless they are long polls, set the objective's `latency`"
        return f"{counts.unanswered:,} of {requests} got no response {window}{advice}"
    good = f"{counts.requests - counts.missed:,} of {requests} succeeded {window}"
    return good + ", which is too few to judge" * (verdict.state == "unknown")


def _of_probes(probes: dict[int, Probed]) -> list[str]:
    nodes: dict[str, list[int]] = {}
    reasons: dict[str, str] = {}  # those that differ only in the time that a response took are one
    for node, each in probes.items():
        if each.verdict.state == "met":
            text = "the probe succeeds through {}"
        elif each.verdict.since_s:
            reason = reasons.setdefault(each.reason.partition(" after ")[0], each.reason)
            text = f"the probe has failed through {{}}, last with {reason}"
        elif each.reason and not each.verdict.counts.requests:
            text = f"the probe through {{}} gets {each.reason}, which proves nothing: choose another path"
        else:
            text = "too few probes have passed through {} so far"
        nodes.setdefault(text, []).append(node)
    return [text.replace("{}", _nodes(own), 1) for text, own in nodes.items()]
