"""Recognizes a growing queue inside a replica by the answers that come out of it.

Latency alone does not reveal a queue, since a page may be slow, or its dependency may have become slow. A queue shows a pattern:

- Requests are answered in order. One that a later request has overtaken, as a long poll is, does not count as waiting.
- Their latency rises in several steps, and the backlog promises a still longer wait.

A dependency that is slowing down shows the same pattern for a while. So the evidence must be much stronger unless the rate of
requests has surged while that of responses has held: a full replica serves at least what it served before.
Visitors who give up are always evidence.

The *front* is the latest request that has been answered, and the *backlog* are the unanswered ones after it.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import inf, sqrt
from typing import Final, NamedTuple

from loggos.proxy.admission.flood_watch import OVERDUE_MIN, FloodWatch
from loggos.proxy.admission.in_flight import count_sent_after

STEP: Final = 1.15  # a factor by which the latency rises, besides STEP_S
STEP_S: Final = 0.01
STEPS_MIN: Final = 2
FALL: Final = 0.75  # of the last step's latency, below which a rise has ended
STALL_S: Final = 0.5  # beyond two latencies without a step, after which a rise has ended
JUDGING_PAUSE_S: Final = 0.02  # since judging counts the backlog
BACKLOG_MIN: Final = 8
ANSWERS_MIN: Final = 4
ANSWERED_SHARE_MIN: Final = 0.6  # of the requests that the front has passed during the rise
SURGE: Final = 1.25  # of the usual rate of requests
SURGE_DEVIATIONS: Final = 3.5  # beyond that, since the rate is compared again and again
EXCESS_DEVIATIONS: Final = 3.5  # by which the requests must outnumber the responses, unless there are STEPS_BEYOND_CHANCE
STEPS_BEYOND_CHANCE: Final = 6
FIRST_WAIT_S: Final = 0.15  # of the rise so far, for which the first limit is made
KEPT_SHARE: Final = 0.95  # of the rate of responses before the rise
RISE_S_MAX: Final = 8.0  # which is a queue however slowly it came
EXPECTED_S: Final = 20.0
LEAVERS_MIN: Final = 5
GAVE_UP_S: Final = 0.5
LATENCY_S_MIN: Final = 0.05  # for which a limit is made after visitors have left
ANSWERS_KEPT_S: Final = 15.0  # an older front is from before the page was quick, when its answers were not counted
MEMORY: Final = 0.9  # of the usual rates, after a second


class _Evidence(NamedTuple):
    rise_s: float  # of the latency so far
    expected_rise_s: float  # for a request that joins the backlog
    excess: float  # the requests for each answer


IN_A_SURGE: Final = _Evidence(0.06, 0.5, 1.25)
AT_THE_USUAL_RATE: Final = _Evidence(1.0, 10.0, 2.0)


@dataclass(slots=True)
class _Rise:
    """A series of ever later answers. Its counts begin at its first step."""

    from_s: float  # the latency before it
    step_s: float  # the latency at its last step
    stepped_s: float  # the time of that step
    steps: int = 0
    began_s: float = 0.0
    front_s: float = 0.0
    backlog: int = 0
    arrived: int = 0
    usual_per_s: float = 0.0
    responded: int = 0
    responded_per_s: float = 0.0
    answers: int = 0
    judged_s: float = 0.0


@dataclass(slots=True)
class _UsualRate:
    """The rate of `count`, as the quotient of two sums in which old seconds fade."""

    read_s: float
    count: int = 0
    read_count: int = 0
    faded_count: float = 0.0
    faded_s: float = 0.0
    last_per_s: float = 0.0

    def read(self, now_s: float) -> None:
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
    """Follows `requests`, which has the times at which the unanswered requests were sent, in that order.

    `answered` and `dropped` return the number of requests that the replicas can take if they have found a queue, and else 0.
    """

    def __init__(self, requests: dict[Hashable, float], now_s: float) -> None:
        self.front_s = -inf  # when the front was sent
        self.latency_s = 0.0  # of the front
        # The caller counts these, also for the requests that it leaves out, and calls `read_rates`.
        self.arrivals = _UsualRate(now_s)
        self.responses = _UsualRate(now_s)
        self.flood = FloodWatch()
        self._watched_s = -inf
        self._answers = _UsualRate(now_s)
        self._requests = requests
        self._rise = _Rise(inf, inf, now_s)
        self._expected_until_s = -inf
        self._leavers = 0  # since the front has moved

    def read_rates(self, now_s: float) -> None:
        """Take `arrivals` and `responses` into their usual rates, unless that was done within the last second."""
        if now_s >= self.arrivals.read_s + 1:
            self.arrivals.read(now_s)
            self.responses.read(now_s)
            self.flood.read()

    def excuse(self) -> None:
        """End the present rise, which has a known cause."""
        self._rise.step_s = inf

    def expect_return(self, now_s: float) -> None:
        """Note that a queue has ended. The usual rate includes its cause, so for a while no surge is needed to find it again."""
        self.excuse()
        self._expected_until_s = now_s + EXPECTED_S

    def sent_after(self, time_s: float) -> int:
        """Return the number of unanswered requests that were sent after a time."""
        return count_sent_after(self._requests, time_s)

    def overtaken(self) -> int:
        """Return the number of unanswered requests that were sent shortly before the front."""
        return self.sent_after(self.front_s - self.latency_s) - self.sent_after(self.front_s)

    def begins_to_suspect(self, now_s: float) -> bool:
        """Return whether the requests that have been sent so far look like a flood."""
        if len(self._requests) < OVERDUE_MIN or now_s < self._watched_s + JUDGING_PAUSE_S or not self.flood.may_suspect(now_s):
            return False
        self._watched_s = now_s
        backlog = self.sent_after(self.front_s)
        overdue = backlog - self.sent_after(now_s - max(self.flood.overdue_s, self.latency_s))
        usual = max(self.arrivals.per_s, self.arrivals.last_per_s) * (now_s - self.front_s)
        return self.flood.judge(backlog, overdue, usual, now_s)

    def answered(self, sent_s: float, now_s: float) -> float:
        """Take an answer."""
        rise = self._rise
        self._answers.count += 1
        self.flood.answered(now_s - sent_s, now_s)
        rise.answers += sent_s > rise.front_s
        if sent_s < self.front_s:
            return 0
        self.front_s = sent_s
        self.latency_s = latency_s = now_s - sent_s
        self._leavers = 0
        if now_s >= self._answers.read_s + 1:
            self._answers.read(now_s)
        if latency_s < FALL * rise.step_s or now_s - rise.stepped_s > 2 * rise.step_s + STALL_S:
            rise.from_s = rise.step_s = latency_s
            rise.stepped_s = now_s
            rise.steps = 0
        elif latency_s >= STEP * rise.step_s + STEP_S:
            self._step(now_s)
        return self._judge(now_s) if rise.steps >= STEPS_MIN else 0

    def _step(self, now_s: float) -> None:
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
            last_per_s = self.responses.last_per_s  # less its deviation, since one second may exceed the capacity by chance
            rise.responded_per_s = max(self.responses.per_s, last_per_s - sqrt(last_per_s))
            rise.answers = 0

    def _judge(self, now_s: float) -> float:
        rise, latency_s = self._rise, self.latency_s
        elapsed_s = now_s - rise.began_s
        if rise.answers < ANSWERS_MIN or elapsed_s <= latency_s / 4 or now_s < rise.judged_s + JUDGING_PAUSE_S:
            return 0
        rise.judged_s = now_s
        backlog = self.sent_after(self.front_s)
        passed = rise.answers + self.sent_after(rise.front_s) - backlog
        if self.flood.suspects(now_s):  # the requests that the proxy holds belong to the backlog
            backlog = max(backlog, rise.backlog + self.arrivals.count - rise.arrived - self.responses.count + rise.responded)
        if backlog < BACKLOG_MIN or rise.answers < ANSWERED_SHARE_MIN * passed:
            return 0
        served_per_s = passed / elapsed_s
        expected_s = backlog / served_per_s
        found = _Evidence(latency_s - rise.from_s, expected_s - rise.from_s, expected_s / latency_s)
        needed = IN_A_SURGE if self._is_surge(elapsed_s, now_s) else AT_THE_USUAL_RATE
        is_queue = found.rise_s >= RISE_S_MAX or all(have >= need for have, need in zip(found, needed, strict=True))
        # Twice what the replicas have served, so that a limit which was set by mistake is hardly ever reached.
        return 2 * served_per_s * min(latency_s, rise.from_s + FIRST_WAIT_S) if is_queue else 0

    def _is_surge(self, elapsed_s: float, now_s: float) -> bool:
        rise = self._rise
        usual = rise.usual_per_s * elapsed_s
        arrived, responded = self.arrivals.count - rise.arrived, self.responses.count - rise.responded
        are_more = arrived > SURGE * usual + SURGE_DEVIATIONS * sqrt(usual) or now_s < self._expected_until_s
        has_held = responded >= KEPT_SHARE * rise.responded_per_s * elapsed_s
        is_no_chance = rise.steps >= STEPS_BEYOND_CHANCE or arrived - responded >= EXCESS_DEVIATIONS * sqrt(arrived + responded)
        return has_held and ((are_more and is_no_chance) or self.flood.suspects(now_s))

    def dropped(self, sent_s: float, now_s: float) -> float:
        """Take the end of a request that got no answer. Without a rise, half of all visitors must have given up."""
        waited_s = now_s - sent_s
        if sent_s <= self.front_s or waited_s <= max(GAVE_UP_S, self._rise.from_s):
            return 0
        self._leavers += 1
        has_risen = self._rise.steps >= STEPS_MIN
        if self._leavers < LEAVERS_MIN or not (has_risen or 2 * self._leavers >= len(self._requests)):
            return 0
        latency_s = max(min(self.latency_s, waited_s / 8), self._rise.from_s, LATENCY_S_MIN)
        rate = self._answers if now_s - self.front_s < ANSWERS_KEPT_S else self.arrivals
        return max(2 * rate.per_s * latency_s, 1)
