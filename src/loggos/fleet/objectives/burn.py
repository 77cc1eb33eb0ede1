"""Judges a series of request counts against an availability, without I/O or state, so that every node gets the same verdict.

A *miss* is a request that failed or was too slow. The *error budget* is the share of requests that may miss: 1 - availability. A
`Step` holds the counts of one interval.

An *episode* begins with a step that exceeds the error budget. It ends when the steps after its last such step have kept the
budget for QUIET_S, and hold so many requests that the episode would have shown if it had continued. The objective is *missed*
during an episode whose misses cannot be chance.

A missed objective *burns* when a long and a short window both exceed a threshold (the SRE Workbook, "Alerting on SLOs"). The
Workbook's thresholds assume three nines. With two, they would take 9 minutes to notice an outage, and hours for 10 % of errors.
So they are capped, and an outage has a window of its own.

Loggos uses the verdict for a service's status and alerts. `judge` is the entry point.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate
from math import log
from typing import Final, NamedTuple

import msgspec

from loggos.fleet.objectives.standing import Burn, Counts, State

HISTORY_S: Final = 6 * 3600  # how far back the steps reach
HOUR_S: Final = 3600
QUIET_S: Final = 300  # An episode can end after this long within the budget.
RECOVERING_S: Final = 60  # After this long within the budget, an open episode can count as recovering, and stops burning.
# An episode that begins within this time of the previous one needs as much quiet time to end, so that an alert does not flap.
RELAPSE_S: Final = 1800
# An episode burns only if its misses span this time. Those of a restart, or of one visitor's page, span less.
PERSISTENCE_S: Final = 30
SLOW_BURN_S: Final = 3 * 3600  # An episode that has lasted this long burns slowly at any rate above the budget.
MISSES_MIN: Final = 3  # Fewer misses may always be chance.
SURPRISE_MIN: Final = 12.0  # misses cannot be chance if the budget gives them a probability below e ** -12
BUDGET_MARGIN: Final = 1.5  # A window's threshold is at least this many times the budget.
# "met" needs this many requests. An episode ends only after enough requests for this many misses at the episode's rate.
EVIDENCE: Final = 10


class Step(NamedTuple):
    """The requests that ended between two times."""

    start_s: int
    end_s: int
    counts: Counts
    left: int = 0  # the requests whose clients left before the response was late; this module does not count them as misses


class Window(NamedTuple):
    """A pair of periods up to now. Both must reach the threshold: `factor` times the error budget, but at most `share_max`."""

    long_s: int
    short_s: int
    factor: float
    share_max: float

    def threshold(self, budget: float) -> float:
        """Return the share of misses at which this window burns. It is above the budget, and below 1 even for a large budget."""
        capped = min(self.factor * budget, self.share_max)
        halfway_to_all = (1 + budget) / 2
        lowest = min(BUDGET_MARGIN * budget, halfway_to_all)
        return max(capped, lowest)


# An outage is half of all requests missing, whatever the budget.
OUTAGE: Final = Window(long_s=180, short_s=60, factor=float("inf"), share_max=0.5)
# The factors are the Workbook's: 14.4 spends 2 % of a 30-day budget in an hour, and 6 spends 5 % in 6 hours.
WINDOWS: Final = (
    Window(long_s=HOUR_S, short_s=300, factor=14.4, share_max=0.05),
    Window(long_s=HISTORY_S, short_s=1800, factor=6.0, share_max=0.03),
)


class Verdict(msgspec.Struct, frozen=True):
    """Whether the objective is "met", "missed" or "unknown". Times are Unix times, or 0.

    `counts` covers the time since `since_s` if that is set. Otherwise it covers the last hour, but nothing before `recovered_s`.
    """

    state: State = "unknown"
    counts: Counts = Counts()
    burn: Burn = ""
    since_s: int = 0  # when the open episode began
    last_miss_s: int = 0  # the end of the open episode's last bad step
    recovered_s: int = 0  # the end of the last bad step of an earlier episode that was significant
    is_recovering: bool = False  # the open episode seems to be over


def total(steps: Sequence[Step], after_s: float = 0) -> Counts:
    """Return the sum of the steps that end after a time."""
    statuses = Counter[int]()
    requests = errors = slow = unanswered = refused = delayed = 0
    for step in steps:
        if step.end_s <= after_s:
            continue
        counts = step.counts
        if counts.statuses:
            statuses.update(counts.statuses)
        requests += counts.requests
        errors += counts.errors
        slow += counts.slow
        unanswered += counts.unanswered
        refused += counts.refused
        delayed += counts.delayed
    return Counts(requests, errors, slow, unanswered, dict(statuses.most_common()), refused, delayed)


class _Episode(NamedTuple):
    """The indexes of an episode's first and last bad steps. It is *significant* if its misses cannot be chance."""

    first: int
    last: int
    is_significant: bool
    is_open: bool


class _Sums:
    """Steps in order, with their running totals."""

    def __init__(self, steps: Sequence[Step], budget: float) -> None:
        self.steps = steps
        self.budget = budget
        self._ends_s = [step.end_s for step in steps]
        self._requests = [0, *accumulate(step.counts.requests for step in steps)]
        self._missed = [0, *accumulate(step.counts.missed for step in steps)]

    def between(self, first: int, last: int) -> tuple[int, int]:
        """Return the misses and the requests of the steps from `first` to `last`."""
        return self._missed[last + 1] - self._missed[first], self._requests[last + 1] - self._requests[first]

    def share_after(self, time_s: float) -> float:
        """Return the share of misses in the steps that end after a time."""
        missed, requests = self.between(bisect_right(self._ends_s, time_s), len(self.steps) - 1)
        return missed / max(requests, 1)

    def _surprise(self, first: int, last: int) -> float:
        """Return how unlikely these steps' misses are if the service keeps its budget, or 0 if they are few or within the budget.

        By Chernoff's bound for the binomial distribution, their probability is at most e ** -result.
        """
        missed, requests = self.between(first, last)
        allowed = self.budget * requests
        if missed < max(MISSES_MIN, allowed):
            return 0.0
        outcomes = ((missed, allowed), (requests - missed, requests - allowed))
        return sum(count * log(count / expected) for count, expected in outcomes if count)

    def _is_significant(self, first: int, last: int) -> bool:
        """Return whether the misses of the steps from `first` to `last` cannot be chance.

        An episode shorter than PERSISTENCE_S is judged together with the steps of the last QUIET_S, which dilutes a brief burst.
        """
        if self.steps[last].start_s - self.steps[first].start_s < PERSISTENCE_S:
            first = min(first, bisect_right(self._ends_s, self._ends_s[last] - QUIET_S))
        return self._surprise(first, last) >= SURPRISE_MIN

    def began_s(self, episode: _Episode) -> int:
        """Return the most likely start of the fault, which is the bad step from which the misses are most surprising.

        A stray miss may have opened the episode earlier.
        """
        starts = (position for position in range(episode.first, episode.last + 1) if self.steps[position].counts.missed)
        return self.steps[max(starts, key=lambda position: self._surprise(position, episode.last))].start_s

    def would_have_shown(self, first: int, last: int, requests: int) -> bool:
        """Return whether this many `requests` would have EVIDENCE misses at the rate of the steps from `first` to `last`."""
        own_missed, own_requests = self.between(first, last)
        return requests * own_missed >= EVIDENCE * own_requests

    def is_recovering(self, episode: _Episode, now_s: int) -> bool:
        """Return whether the requests since an open episode's last miss show that it has stopped."""
        _, requests = self.between(episode.last + 1, len(self.steps) - 1)
        good_from_s = self._ends_s[episode.last] + RECOVERING_S
        has_shown = self._ends_s[-1] >= good_from_s and self.would_have_shown(episode.first, episode.last, requests)
        return has_shown or (now_s >= good_from_s and self._has_outage_ended(episode))

    def _has_outage_ended(self, episode: _Episode) -> bool:
        """Return whether nearly all requests of an episode failed, and then one succeeded.

        That counts as a recovery, because a quiet site may get no more evidence for hours.
        """
        first = episode.first
        last = episode.last
        missed, requests = self.between(first, last)
        most_missed = 2 * missed > requests
        # The first and the last step may be partly outside the outage. Between them, at most one request has succeeded.
        is_outage = last > first and most_missed and self._good(first + 1, last - 1) <= 1
        return is_outage and self._good(last, len(self.steps) - 1) > 0

    def _good(self, first: int, last: int) -> int:
        missed, requests = self.between(first, last)
        return requests - missed

    def episodes(self, now_s: int) -> Iterator[_Episode]:
        """Yield the episodes in order."""
        first = last = -1  # the positions of the open episode's first and last bad steps; `first` is -1 while none is open
        relapse_until_s = 0  # an episode that begins before this time is a relapse
        is_significant = False
        for position, step in enumerate(self.steps):
            # These count the steps since the open episode's last bad one, or else only this step.
            missed, requests = self.between(position if first < 0 else last + 1, position)
            if step.counts.missed and missed > self.budget * requests:
                if first < 0:
                    first = position
                    is_significant = False
                last = position
                is_significant = is_significant or self._is_significant(first, last)
            elif first >= 0:
                is_relapse = is_significant and self.steps[first].start_s < relapse_until_s
                next_s = self.steps[position + 1].start_s if position + 1 < len(self.steps) else now_s
                needed_quiet_s = RELAPSE_S if is_relapse else QUIET_S
                is_quiet = next_s - self._ends_s[last] >= needed_quiet_s and missed <= self.budget * requests
                if is_quiet and self.would_have_shown(first, last, requests):
                    yield _Episode(first, last, is_significant, is_open=False)
                    if is_significant:
                        relapse_until_s = self._ends_s[last] + RELAPSE_S
                    first = -1
        if first >= 0:
            yield _Episode(first, last, is_significant, is_open=True)

    def burn(self, episode: _Episode, now_s: int, covered_s: float) -> Burn:
        """Return how fast an open episode burns: "fast", "slow", or "" if it does not burn.

        If the history covers only a part of a long window, the rest of the window counts as free of misses.
        """
        lasted_s = self.steps[episode.last].start_s - self.steps[episode.first].start_s
        if lasted_s < PERSISTENCE_S:
            return ""
        for window in (OUTAGE, *WINDOWS):
            covered = 1.0 if window is OUTAGE else min(covered_s / window.long_s, 1.0)
            long_share = covered * self.share_after(now_s - window.long_s)
            short_share = self.share_after(now_s - window.short_s)
            if min(long_share, short_share) >= window.threshold(self.budget):
                return "fast"
        return "slow" if lasted_s >= SLOW_BURN_S and self.share_after(now_s - QUIET_S) > self.budget else ""


def judge(steps: Sequence[Step], availability: float, now_s: int, covered_s: float) -> Verdict:
    """Return the verdict at `now_s`. The steps are in order, and were recorded for `covered_s` of the last HISTORY_S."""
    sums = _Sums(steps, 1 - availability)
    episodes = list(sums.episodes(now_s))
    ended = [episode for episode in episodes if episode.is_significant and not episode.is_open]
    recovered_s = max((steps[episode.last].end_s for episode in ended), default=0)
    if episodes and episodes[-1].is_open:
        latest = episodes[-1]
        since_s = sums.began_s(latest) if latest.is_significant else steps[latest.first].start_s
        last_miss_s = steps[latest.last].end_s
        if latest.is_significant:
            is_recovering = sums.is_recovering(latest, now_s)
            burn: Burn = "" if is_recovering else sums.burn(latest, now_s, covered_s)
            return Verdict("missed", total(steps, since_s), burn, since_s, last_miss_s, is_recovering=is_recovering)
        # The misses may be chance. They leave doubt only if they exceed the budget of the last hour, or of the whole episode.
        doubt_from_s = min(since_s, now_s - HOUR_S)
        if sums.share_after(max(recovered_s, doubt_from_s)) > sums.budget:
            return Verdict("unknown", total(steps, since_s), since_s=since_s, last_miss_s=last_miss_s, recovered_s=recovered_s)
    recent = total(steps, max(now_s - HOUR_S, recovered_s))
    _, all_requests = sums.between(0, len(steps) - 1)
    is_known = recent.requests > 0 and all_requests >= EVIDENCE
    return Verdict("met" if is_known else "unknown", recent, recovered_s=recovered_s)
