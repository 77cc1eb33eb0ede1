"""Recognizes a growing queue inside a service's replicas by their responses, and proposes a first concurrency limit.

A *replica* is one running copy of a service. The reverse proxy has one detector for each service, and one for each *page* (the
requests whose paths begin alike). It holds back the requests that exceed the limit. Times are seconds of a monotonic clock.

Latency alone does not reveal a queue, since a page may be slow, or its dependency may have become slow. A queue shows a pattern:

- Requests are answered in order. One that a later request has overtaken, as a long poll is, does not count as waiting.
- Their latency rises in several steps, and the unanswered requests promise a still longer wait.

A dependency that is slowing down shows the same pattern for a while. So the evidence must be much stronger unless there is a
*surge*: the rate of requests has risen while that of responses has held, since a full replica serves at least what it served
before. Visitors who give up are always evidence.

Terms:

- The *front* is the most recently sent request that has been answered.
- The *backlog* are the unanswered requests that were sent after the front.
- A *step* is a clear increase of the front's latency over that at the previous step, and a *rise* is a series of steps.
- *Answers* are the responses to the requests that this detector follows. *Arrivals* and *responses* count all requests, also
  requests that the detector does not follow, such as uploads and requests to pages that always respond at once.
- The *usual* rate is a moving average. A *leaver* is a visitor who gives up waiting.
- A *flood* is a sudden multiple of the usual rate, which `FloodWatch` suspects before a rise can prove a queue.

Counts of random events have a standard deviation of about their square root, which is how this file allows for chance.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import inf, sqrt
from typing import Final, NamedTuple

from loggos.proxy.admission.flood_watch import OVERDUE_MIN, FloodWatch
from loggos.proxy.admission.in_flight import count_sent_after

# When a rise continues, and when it ends.
STEP: Final = 1.15  # A step is a latency of at least this factor times that of the previous step, plus STEP_S.
STEP_S: Final = 0.01
FALL: Final = 0.75  # A rise ends when the latency falls below this share of that at its last step,
STALL_LATENCIES: Final = 2  # or when no step has come for this many latencies, plus STALL_S.
STALL_S: Final = 0.5

# What a rise needs before it is judged at all.
STEPS_MIN: Final = 2  # steps of the rise
ANSWERS_MIN: Final = 4  # answers since the rise's first step
DURATION_SHARE_MIN: Final = 1 / 4  # The rise must have lasted for this share of the present latency.
BACKLOG_MIN: Final = 8  # The backlog must have this many requests.
ANSWERED_SHARE_MIN: Final = 0.6  # Of the requests that the front has passed, this share must be answered, as in a queue.
JUDGING_PAUSE_S: Final = 0.02  # Judgements are at least this far apart, since each has to count the backlog.

# What counts as a surge.
SURGE: Final = 1.25  # The arrivals must exceed their usual number by this factor,
SURGE_DEVIATIONS: Final = 3.5  # and by this many standard deviations more, since they are compared again and again.
EXCESS_DEVIATIONS: Final = 3.5  # They must outnumber the responses by this many standard deviations,
STEPS_BEYOND_CHANCE: Final = 6  # unless the rise has this many steps.
KEPT_SHARE: Final = 0.95  # The responses must keep this share of their rate from before the rise.
EXPECTED_S: Final = 20.0  # For this long after a queue has ended, the arrivals need not exceed their usual number.

RISE_S_MAX: Final = 8.0  # A latency that has risen by this much shows a queue, however slowly it came.

# When visitors who give up show a queue.
LEAVERS_MIN: Final = 5
GAVE_UP_S: Final = 0.5  # A visitor who leaves earlier is not counted.

# The first limit is a rate times a latency (Little's law), with a margin.
MARGIN: Final = 2  # With this factor, a limit that was set by mistake is hardly ever reached.
FIRST_WAIT_S: Final = 0.15  # The limit allows for at most this much of the latency's rise.
LEAVER_WAIT_SHARE: Final = 1 / 8  # After visitors have left, it allows for at most this share of their wait,
LATENCY_S_MIN: Final = 0.05  # but at least for this latency.
# If the front is older than this, the detector has not followed requests lately, so the rate of arrivals replaces that of
# answers.
ANSWERS_KEPT_S: Final = 15.0

READING_S: Final = 1  # A usual rate is updated at most this often.
MEMORY: Final = 0.9  # the weight that the past keeps in a usual rate after a second


class _Evidence(NamedTuple):
    """Three measures of a queue, either as they were observed, or as the least that is needed."""

    rise_s: float  # by how much the latency has risen so far
    expected_rise_s: float  # by how much it will have risen for a request that joins the backlog now
    excess: float  # that request's expected latency, as a multiple of the present one

    def reaches(self, needed: _Evidence) -> bool:
        return self.rise_s >= needed.rise_s and self.expected_rise_s >= needed.expected_rise_s and self.excess >= needed.excess


# The least evidence that proves a queue. In a surge, 60 ms of rise suffice if the backlog promises 0.5 s, and 1.25 times the
# present latency. Without a surge, a slowing dependency is the likelier cause, so all three thresholds are much higher.
IN_A_SURGE: Final = _Evidence(rise_s=0.06, expected_rise_s=0.5, excess=1.25)
AT_THE_USUAL_RATE: Final = _Evidence(rise_s=1.0, expected_rise_s=10.0, excess=2.0)


@dataclass(slots=True)
class _Rise:
    """A series of ever later answers."""

    from_s: float  # the latency before the rise
    step_s: float  # the latency at its last step
    stepped_s: float  # the time of that step
    steps: int = 0
    answers: int = 0  # the answers since the first step
    judged_s: float = 0.0  # when it was last judged
    # The state at its first step, with which later counts are compared:
    began_s: float = 0.0  # the time of the first step
    front_s: float = 0.0  # when the front of that time was sent
    backlog: int = 0
    arrived: int = 0
    usual_per_s: float = 0.0  # the usual rate of arrivals
    responded: int = 0
    responded_per_s: float = 0.0  # the rate of responses before the rise


@dataclass(slots=True)
class _UsualRate:
    """A moving average of the rate of events. The owner increments `count` for each event, and calls `read` regularly.

    The rate is `faded_count / faded_s`: the events and the seconds so far, both with weights that decay by MEMORY each second.
    `read_s` and `read_count` are the time and the count at the last reading.
    """

    read_s: float
    count: int = 0
    read_count: int = 0
    faded_count: float = 0.0
    faded_s: float = 0.0
    last_per_s: float = 0.0

    def read(self, now_s: float) -> None:
        """Take the events since the previous reading into the rate. `last_per_s` is the rate of only those."""
        elapsed_s = now_s - self.read_s
        kept = MEMORY**elapsed_s
        self.faded_count = kept * self.faded_count + self.count - self.read_count
        self.faded_s = kept * self.faded_s + elapsed_s
        self.last_per_s = (self.count - self.read_count) / elapsed_s if elapsed_s else self.last_per_s
        self.read_count = self.count
        self.read_s = now_s

    @property
    def per_s(self) -> float:
        return self.faded_count / self.faded_s if self.faded_s else 0.0


class BacklogDetector:
    """Follows `requests`, the caller's dictionary of the times at which the unanswered requests were sent, in that order.

    `answered` and `dropped` return the number of requests that the replicas can take if a queue has been found, and otherwise 0.
    """

    def __init__(self, requests: dict[Hashable, float], now_s: float) -> None:
        self.front_s = -inf  # when the front was sent
        self.latency_s = 0.0  # the front's latency
        # The caller counts all arrivals and responses, also of requests that are not in `requests`, and calls `read_rates`.
        self.arrivals = _UsualRate(now_s)
        self.responses = _UsualRate(now_s)
        self.flood = FloodWatch()
        self._watched_s = -inf  # when the backlog was last checked for a flood
        self._answers = _UsualRate(now_s)
        self._requests = requests
        self._rise = _Rise(from_s=inf, step_s=inf, stepped_s=now_s)
        self._expected_until_s = -inf  # Until this time, a queue that has ended is expected to return.
        self._leavers = 0  # the visitors who have given up since the front last moved

    def read_rates(self, now_s: float) -> None:
        """Take `arrivals` and `responses` into their usual rates, unless that was done within the last second."""
        if now_s >= self.arrivals.read_s + READING_S:
            self.arrivals.read(now_s)
            self.responses.read(now_s)
            self.flood.read()

    def excuse(self) -> None:
        """End the present rise, because the caller knows that it has another cause than a queue of this kind."""
        self._rise.step_s = inf  # The next answer counts as a fall.

    def expect_return(self, now_s: float) -> None:
        """Note that a queue has ended, and relax the test for a surge during the next EXPECTED_S.

        The traffic that caused the queue has raised the usual rate, so its return would not look like a surge.
        """
        self.excuse()
        self._expected_until_s = now_s + EXPECTED_S

    def sent_after(self, time_s: float) -> int:
        """Return the number of unanswered requests that were sent after a time."""
        return count_sent_after(self._requests, time_s)

    def overtaken(self) -> int:
        """Return the number of unanswered requests that were sent before the front, by at most the front's latency."""
        return self.sent_after(self.front_s - self.latency_s) - self.sent_after(self.front_s)

    def begins_to_suspect(self, now_s: float) -> bool:
        """Return whether the requests that have been sent so far look like a flood."""
        if len(self._requests) < OVERDUE_MIN or now_s < self._watched_s + JUDGING_PAUSE_S or not self.flood.may_suspect(now_s):
            return False
        self._watched_s = now_s
        backlog = self.sent_after(self.front_s)
        overdue_age_s = max(self.flood.overdue_s, self.latency_s)
        overdue = backlog - self.sent_after(now_s - overdue_age_s)
        # The backlog that the usual rate of arrivals would have built up since the front was sent.
        usual_backlog = max(self.arrivals.per_s, self.arrivals.last_per_s) * (now_s - self.front_s)
        return self.flood.judge(backlog, overdue, usual_backlog, now_s)

    def answered(self, sent_s: float, now_s: float) -> float:
        """Record the answer to a request that was sent at `sent_s`. Return a first limit if it proves a queue, or else 0."""
        rise = self._rise
        latency_s = now_s - sent_s
        self._answers.count += 1
        self.flood.answered(latency_s, now_s)
        if sent_s > rise.front_s:
            rise.answers += 1
        if sent_s < self.front_s:  # It was overtaken, so its latency says nothing about a queue.
            return 0
        self.front_s = sent_s
        self.latency_s = latency_s
        self._leavers = 0
        if now_s >= self._answers.read_s + READING_S:
            self._answers.read(now_s)
        has_fallen = latency_s < FALL * rise.step_s
        has_stalled = now_s - rise.stepped_s > STALL_LATENCIES * rise.step_s + STALL_S
        if has_fallen or has_stalled:  # The next rise begins from this latency.
            rise.from_s = rise.step_s = latency_s
            rise.stepped_s = now_s
            rise.steps = 0
        elif latency_s >= STEP * rise.step_s + STEP_S:
            self._step(now_s)
        return self._judge(now_s) if rise.steps >= STEPS_MIN else 0

    def _step(self, now_s: float) -> None:
        """Count a step of the rise. At the first, note the state from which the rise is measured."""
        rise = self._rise
        rise.step_s = self.latency_s
        rise.stepped_s = now_s
        rise.steps += 1
        if rise.steps == 1:
            rise.began_s = now_s
            rise.front_s = self.front_s
            rise.backlog = self.sent_after(self.front_s)
            rise.arrived = self.arrivals.count
            rise.usual_per_s = self.arrivals.per_s
            rise.responded = self.responses.count
            # The last second's rate counts less one standard deviation, since one second may exceed the capacity by chance.
            last_per_s = self.responses.last_per_s
            rise.responded_per_s = max(self.responses.per_s, last_per_s - sqrt(last_per_s))
            rise.answers = 0

    def _judge(self, now_s: float) -> float:
        """Return a first limit if the present rise proves a queue, or else 0."""
        rise = self._rise
        latency_s = self.latency_s
        elapsed_s = now_s - rise.began_s
        is_too_young = rise.answers < ANSWERS_MIN or elapsed_s <= DURATION_SHARE_MIN * latency_s
        if is_too_young or now_s < rise.judged_s + JUDGING_PAUSE_S:
            return 0
        rise.judged_s = now_s
        backlog = self.sent_after(self.front_s)
        overtaken = self.sent_after(rise.front_s) - backlog
        passed = rise.answers + overtaken  # the requests that the front has passed during the rise
        if self.flood.suspects(now_s):  # The requests that the proxy holds belong to the backlog too.
            arrived, responded = self._counts_in_rise()
            backlog = max(backlog, rise.backlog + arrived - responded)
        is_in_order = rise.answers >= ANSWERED_SHARE_MIN * passed
        if backlog < BACKLOG_MIN or not is_in_order:
            return 0
        served_per_s = passed / elapsed_s
        expected_s = backlog / served_per_s  # the latency of a request that joins the backlog now
        observed = _Evidence(
            rise_s=latency_s - rise.from_s, expected_rise_s=expected_s - rise.from_s, excess=expected_s / latency_s
        )
        needed = IN_A_SURGE if self._is_surge(elapsed_s, now_s) else AT_THE_USUAL_RATE
        is_queue = observed.rise_s >= RISE_S_MAX or observed.reaches(needed)
        if not is_queue:
            return 0
        allowed_latency_s = min(latency_s, rise.from_s + FIRST_WAIT_S)
        return MARGIN * served_per_s * allowed_latency_s

    def _counts_in_rise(self) -> tuple[int, int]:
        """Return the numbers of arrivals and of responses since the first step of the rise."""
        return self.arrivals.count - self._rise.arrived, self.responses.count - self._rise.responded

    def _is_surge(self, elapsed_s: float, now_s: float) -> bool:
        """Return whether, in the `elapsed_s` of the rise, more requests have arrived while the responses have kept their rate."""
        rise = self._rise
        arrived, responded = self._counts_in_rise()
        usual = rise.usual_per_s * elapsed_s
        are_more = arrived > SURGE * usual + SURGE_DEVIATIONS * sqrt(usual) or now_s < self._expected_until_s
        outnumber_responses = arrived - responded >= EXCESS_DEVIATIONS * sqrt(arrived + responded)
        is_beyond_chance = rise.steps >= STEPS_BEYOND_CHANCE or outnumber_responses
        responses_have_held = responded >= KEPT_SHARE * rise.responded_per_s * elapsed_s
        return responses_have_held and ((are_more and is_beyond_chance) or self.flood.suspects(now_s))

    def dropped(self, sent_s: float, now_s: float) -> float:
        """Record the end of a request that got no answer. Return a first limit if it proves a queue, or else 0.

        The proof is that LEAVERS_MIN visitors in the backlog have given up. Without a rise, they must also be at least half as
        many as the unanswered requests.
        """
        waited_s = now_s - sent_s
        was_in_backlog = sent_s > self.front_s
        if not was_in_backlog or waited_s <= max(GAVE_UP_S, self._rise.from_s):
            return 0
        self._leavers += 1
        has_risen = self._rise.steps >= STEPS_MIN
        have_many_left = 2 * self._leavers >= len(self._requests)
        if self._leavers < LEAVERS_MIN or not (has_risen or have_many_left):
            return 0
        tolerated_s = min(self.latency_s, LEAVER_WAIT_SHARE * waited_s)
        allowed_latency_s = max(tolerated_s, self._rise.from_s, LATENCY_S_MIN)  # never below the latency before the rise
        rate = self._answers if now_s - self.front_s < ANSWERS_KEPT_S else self.arrivals
        return max(MARGIN * rate.per_s * allowed_latency_s, 1)
