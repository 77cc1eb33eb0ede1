"""Finds what is wrong with partitions and consumer groups, for the overview."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final

from loggos.ui.area import Problem
from loggos.ui.formatting import counted
from loggos.ui.history import Range, read_history
from loggos.ui.request import Request, link
from loggos.ui.streams.group_reads import ListedGroup, Position, positions_of, read_groups, total_lag
from loggos.ui.streams.topic_reads import SLOW_AGE_S, all_topics, explain_partition

TREND_MINUTES: Final = 5  # longer than a rebalance or a deployment takes
TREND_RANGE: Final = Range(span_s=60 * (TREND_MINUTES + 2), step_s=60, age_s=59)  # the current minute may have no sample yet
LAG_PROBLEMS_MAX: Final = 3  # further groups share one item


def find_problems(request: Request) -> list[Problem]:
    """Return the offline and under-replicated partitions, and the groups whose lag is stuck or growing."""
    return [*_partition_problems(request), *_lag_problems(request)]


def _partition_problems(request: Request) -> Iterator[Problem]:
    topics = all_topics(request)
    for state in ("offline", "under-replicated"):
        partitions = [each for topic in topics for each in topic.partitions_in(state)]
        if not partitions:
            continue
        first = partitions[0]
        what = f"{counted(len(partitions), state + ' partition')} in {counted(len({each.topic for each in partitions}), 'topic')}"
        cause = f"`{first.topic}/{first.number}`: {'; '.join(explain_partition(request, first))}"
        down = " and ".join(f"node {node}" for node in sorted({node for each in partitions for node in each.down}))
        remedy = f"start {down} again" if down else "if this lasts, check the disks and the network of the replicas' nodes"
        yield Problem(what, cause, remedy, link("/topics", state=state), is_critical=state == "offline")


def lag_trend(lags: Sequence[float]) -> str:
    """Return "growing", "stuck" or "" for a group's mean lag in each of the last minutes."""
    recent = [round(lag, 2) for lag in lags[-TREND_MINUTES - 1 :]]
    if len(recent) <= TREND_MINUTES or recent[0] <= 0 or any(later < earlier for earlier, later in pairwise(recent)):
        return ""
    return "growing" if recent[-1] > recent[0] else "stuck"


def lag_problem(group: ListedGroup, trend: str, positions: Sequence[Position]) -> Problem | None:
    """Return the problem of a group whose lag has a trend, unless that lag is harmless."""
    worst = max(positions, key=lambda each: each.lag or 0, default=None)
    is_empty = group.state == "Empty"
    is_retired = is_empty and trend == "stuck"  # neither produced to nor consumed
    if worst is None or (worst.lag or 0) <= 1 or is_retired:  # a transaction's marker leaves a lag of 1
        return None
    what = f"The lag of group {group.name} is {trend}: {counted(total_lag(positions) or worst.lag or 0, 'record')}"
    if is_empty:
        cause = "records arrive, but the group has no members"
        remedy = "start its consumers, or delete the group if it is not needed"
    else:
        where = f"`{worst.topic}/{worst.partition}` is furthest behind, at offset {worst.offset}"
        cause = f"the lag has not fallen for {TREND_MINUTES} minutes. {where}"
        remedy = "check its consumers' logs for a record that fails. If they are only slow, add consumers"
    return Problem(what, cause, remedy, link("/groups/show", name=group.name))


def _lag_problems(request: Request) -> list[Problem]:
    groups = request.read_optional("Groups", read_groups, age_s=SLOW_AGE_S)
    if not groups:
        return []
    history = request.read_optional("Lag over time", read_history, "group", (), ("lag",), TREND_RANGE, age_s=TREND_RANGE.age_s)
    trends = {each.name: lag_trend([point.mean for point in each.points]) for each in (history.series if history else ())}
    suspects = [each for each in groups if trends.get(each.name)]
    positions = positions_of(request, suspects) if suspects else {}
    suspects.sort(key=lambda each: -(total_lag(positions.get(each.name, [])) or 0))
    problems = [found for each in suspects if (found := lag_problem(each, trends[each.name], positions.get(each.name, [])))]
    if more := problems[LAG_PROBLEMS_MAX:]:
        what = f"The lag of {counted(len(more), 'more group')} is stuck or growing"
        cause = f"it has not fallen for {TREND_MINUTES} minutes"
        problems[LAG_PROBLEMS_MAX:] = [Problem(what, cause, "check the consumers of the groups that lag", "/groups")]
    return problems
