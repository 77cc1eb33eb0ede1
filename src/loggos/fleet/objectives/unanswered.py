"""Distinguishes a service that hangs from one whose clients often leave before the response, without I/O.

To the proxy, a request that times out looks like an idle long poll, or like a visitor who has clicked again. But the
share of those is steady. So requests without a response miss the objective when their share is far above the service's usual one.

The *objective* is the share of requests that must succeed, its `availability`, and a *miss* is a request that does not. A `Step`
has the reverse proxy's counts for one interval: `unanswered` requests got no response although it was late, and the clients of
the `left` ones went away earlier. `judge` turns steps into a `Verdict`, which *burns* if the misses are bad enough for an alert.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from loggos.fleet.objectives.burn import HOUR_S, Step, Verdict, judge, total

USUAL_S: Final = 7 * 86_400  # The usual share is taken from this much earlier history.
BATCH: Final = 100  # Requests are grouped into batches of at least this many, and each batch gives one share.
# This quantile of the batches' shares counts as usual, which includes nights and weekends, but not a past outage.
USUAL_QUANTILE: Final = 0.9
USUAL_MAX: Final = 0.95  # A batch with this share is an outage, and never usual, however long it has lasted.
FIRST_MAX: Final = 0.75  # This takes the place of USUAL_MAX for a service that has no earlier history.
# This share is tolerated while no usual one is known. With it, the verdict burns at a share of about FIRST_MAX.
FIRST_TOLERATED: Final = 0.5
CHANCE_REQUESTS: Final = 4  # These are added to a batch's unanswered requests, to allow for chance in a small count.


def without_unanswered(steps: Sequence[Step]) -> list[Step]:
    """Return the steps as if every client that left had been served."""
    return [step._replace(counts=replace(step.counts, unanswered=0)) if step.counts.unanswered else step for step in steps]


def with_all_unanswered(steps: Sequence[Step]) -> list[Step]:
    """Return the steps with the `left` requests counted as `unanswered` too, as if every client that left had given up."""
    return [
        Step(step.start_s, step.end_s, replace(step.counts, unanswered=step.counts.unanswered + step.left)) if step.left else step
        for step in steps
    ]


def _tolerated_shares(steps: Sequence[Step], share_max: float) -> Iterator[float]:
    """Yield for each batch the share of unanswered requests that would still be tolerable if the batch were usual.

    That is the share with twice the batch's odds. A batch whose own share reaches `share_max` is left out.
    """
    unanswered = requests = 0
    for step in steps:
        unanswered += step.counts.unanswered
        # Requests that got an error are left out, so that they do not dilute the share.
        requests += max(step.counts.requests - step.counts.errors, step.counts.unanswered)
        if requests >= BATCH:
            if unanswered < share_max * requests:
                # Doubling the unanswered requests, while the answered ones stay the same, doubles the odds.
                yield (2 * unanswered + CHANCE_REQUESTS) / (requests + unanswered + CHANCE_REQUESTS)
            unanswered = requests = 0


def _urgency(verdict: Verdict) -> tuple[bool, bool, bool]:
    """Order missed verdicts: a fast burn is the most urgent, then a slow one, then any miss that is not recovering."""
    return verdict.burn == "fast", bool(verdict.burn), not verdict.is_recovering


def judge_unanswered(
    certain: Verdict, steps: Sequence[Step], earlier: Sequence[Step], availability: float, now_s: int, covered_s: float
) -> Verdict:
    """Combine the verdict `certain`, which counts only definite misses, with one that counts all requests without a response.

    `steps` are the recent counts, of which `covered_s` seconds were recorded. The usual share is that of the `earlier` hours, or
    else that of the first batch in `steps`. If both verdicts are "missed", the more urgent one is returned.
    """
    if usual := sorted(_tolerated_shares(earlier, USUAL_MAX)):
        tolerated = usual[int(USUAL_QUANTILE * (len(usual) - 1))]
    else:
        tolerated = next(_tolerated_shares(steps, FIRST_MAX), FIRST_TOLERATED)
    # Lower the availability by the tolerated share, so that only an excess over it misses.
    unusual = judge(steps, availability * (1 - tolerated), now_s, covered_s)
    if missed := [verdict for verdict in (unusual, certain) if verdict.state == "missed"]:
        return max(missed, key=_urgency)
    if certain.since_s:  # There are definite misses, which may still be chance.
        return certain
    recovered_s = max(certain.recovered_s, unusual.recovered_s)
    return Verdict(certain.state, total(steps, max(now_s - HOUR_S, recovered_s)), recovered_s=recovered_s)
