"""Finds a bottleneck that pings do not show, such as a pool of database connections inside an asynchronous server.

Latency alone does not reveal a queue, since a page may be slow, or its dependency may have become slow. So there is no limit
until the requests show the pattern of a growing queue:

- They are answered in order. One that a later request has overtaken, as a long poll is, does not count as waiting.
- Their latency has risen in several steps, and the backlog promises a still longer wait.

A limit is then set, and tested for as long as it holds requests back: it alternates between its value and half of that. If the
latency halves too, the requests only wait for each other, and the limit falls. If the latency stays, it rises. The phases follow
the wall clock, so that all proxies make the test together. The limit ends when it has not been needed for a while.
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass
from math import ceil, inf, sqrt
from typing import Final, NamedTuple

LIMIT_MIN: Final = 2

# The start of a limit
STEP: Final = 1.15  # a factor by which the latency rises, besides STEP_S
STEP_S: Final = 0.01
STEPS_MIN: Final = 2
FALL: Final = 0.75  # of the last step's latency, below which a rise has ended
BACKLOG_MIN: Final = 8
ANSWERS_MIN: Final = 4
ANSWERED_SHARE_MIN: Final = 0.6  # of the requests that the front has passed during the rise
SURGE: Final = 1.25  # of the usual rate of requests
SURGE_DEVIATIONS: Final = 3.5  # beyond that, since the rate is compared at every answer
STALL_S: Final = 0.5  # beyond two latencies without a step, after which a rise has ended
WAIT_S: Final = 3.5  # a rise that sets a limit however slowly it came, since visitors will soon give up
LEAVERS_MIN: Final = 5
MEMORY: Final = 0.9  # of the usual rates, after a second

# The test of a limit
PHASE_S: Final = 2.0  # or a power of PHASE_FACTOR times that, so that it outlasts a request
PHASE_FACTOR: Final = 4
SETTLING: Final = 0.4  # of a phase, during which the requests of other pages adjust to it
SAMPLES_MIN: Final = 4  # in each phase
SAMPLES_FOR_HALF_A_STEP: Final = 4  # few samples are noisy, and change the limit less
RATIO: Final = 0.6  # of the two phases' latencies, at which half the limit just keeps the bottleneck busy
SLACK_S: Final = 0.02  # so that a fast service keeps a generous limit
CHANGE_MAX: Final = 3.0
PARKED_LATENCIES: Final = 4.0  # a request that has taken this many times as long as others waits for something else
PARKED_S_MIN: Final = 1.0
UNNEEDED_PHASES: Final = 4


class _Evidence(NamedTuple):
    """What sets a limit: the latency's rise so far, the rise that the backlog promises, the requests for each answer,
    and by how many standard deviations the requests outnumber the answers.
    """

    rise_s: float
    expected_rise_s: float
    excess: float
    deviations: float


IN_A_SURGE: Final = _Evidence(0.06, 0.5, 1.25, 0)
AT_THE_USUAL_RATE: Final = _Evidence(0.5, 3.0, 2.0, 4)  # a dependency that is slowing down is then the likelier cause


@dataclass(slots=True)
class _Rise:
    """A series of ever later answers. Its counts begin at its first step."""

    from_s: float  # the latency before it
    step_s: float  # the latency at its last step
    stepped_s: float  # the time of that step
    steps: int = 0
    began_s: float = 0.0
    front: int = 0
    sent: int = 0
    arrived: int = 0
    answers: int = 0
    usual_per_s: float = 0.0


@dataclass(slots=True)
class _UsualRate:
    """The rate of a counter, as the quotient of two sums in which old seconds fade."""

    read_s: float
    count: int = 0
    faded_count: float = 0.0
    faded_s: float = 0.0

    def read(self, count: int, now_s: float) -> None:
        elapsed_s = now_s - self.read_s
        kept = MEMORY**elapsed_s
        self.faded_count = kept * self.faded_count + count - self.count
        self.faded_s = kept * self.faded_s + elapsed_s
        self.count = count
        self.read_s = now_s

    @property
    def per_s(self) -> float:
        return self.faded_count / self.faded_s if self.faded_s else 0.0


@dataclass(slots=True)
class _Mean:
    count: int = 0
    total_s: float = 0.0


class LatencyLimit:
    """The requests of one proxy to a service, or to one of its pages, until their responses begin.

    Requests are numbered as they are sent. The *front* is the highest number that has been answered.
    """

    def __init__(self, now_s: float) -> None:
        self.requests: dict[Hashable, tuple[int, float]] = {}  # with their numbers and times
        self.limit = inf  # in the present phase
        self.is_limited = False
        self._sent = 0
        self._front = 0
        self.latency_s = 0.0  # of the front
        self._rise = _Rise(inf, inf, now_s)
        self._leavers = 0  # since the front has moved
        self._arrived = 0  # with the requests that are not counted
        self._arrival_rate = _UsualRate(now_s)
        self._answer_rate = _UsualRate(now_s)
        self._high = 0.0
        self._is_low = False
        self._settled_s = 0.0  # from when the latency shows the present phase
        self._needed_s = 0.0  # when the whole limit last held a request back
        self._tested: dict[Hashable, _Mean] = {}  # the requests that filled the limit, with the samples of their phase
        self._low_samples, self._high_samples = _Mean(), _Mean()

    @property
    def is_full(self) -> bool:
        """Whether a further request must wait."""
        return len(self.requests) >= self.limit

    def sent(self, request: Hashable, now_s: float, is_counted: bool = True) -> None:
        """Count a request. One that is not counted still shows how busy the service is."""
        if now_s >= self._arrival_rate.read_s + 1:
            self._arrival_rate.read(self._arrived, now_s)
        self._arrived += 1
        if not is_counted:
            return
        self._sent += 1
        self.requests[request] = (self._sent, now_s)
        if self.is_limited and self.is_full:
            if now_s >= self._settled_s:
                self._tested[request] = self._low_samples if self._is_low else self._high_samples
            if not self._is_low:
                self._needed_s = now_s

    def answered(self, request: Hashable, now_s: float) -> None:
        """Stop counting a request whose response has begun, if it is counted."""
        entry = self.requests.pop(request, None)
        if entry is None:
            return
        number, sent_s = entry
        latency_s = now_s - sent_s
        if self._tested and request in self._tested:
            samples = self._tested.pop(request)
            samples.count += 1
            samples.total_s += latency_s
        self._rise.answers += number > self._rise.front
        if number < self._front:
            return
        self._front = number
        self.latency_s = latency_s
        self._leavers = 0
        if now_s >= self._answer_rate.read_s + 1:
            self._answer_rate.read(number, now_s)
        if not self.is_limited:
            self._follow_rise(latency_s, now_s)

    def dropped(self, request: Hashable, now_s: float) -> None:
        """Stop counting a request that got no answer, if it is counted.

        A backlog may grow so fast that visitors leave before it gives enough answers. A limit then begins at the usual load.
        """
        entry = self.requests.pop(request, None)
        self._tested.pop(request, None)
        if entry is None or self.is_limited or not self._front:
            return
        number, sent_s = entry
        self._leavers += number > self._front and now_s - sent_s > max(PARKED_S_MIN, self._rise.from_s)
        if self._leavers >= max(LEAVERS_MIN, len(self.requests) / 2):
            self._begin(2 * self._answer_rate.per_s * self.latency_s, now_s)

    # --- the start of a limit ---------------------------------------------------------------------------------------------------

    def _follow_rise(self, latency_s: float, now_s: float) -> None:
        rise = self._rise
        has_stalled = now_s - rise.stepped_s > 2 * rise.step_s + STALL_S
        if latency_s < FALL * rise.step_s or has_stalled:
            rise.from_s = rise.step_s = latency_s
            rise.stepped_s = now_s
            rise.steps = 0
            return
        if latency_s >= STEP * rise.step_s + STEP_S:
            rise.step_s = latency_s
            rise.stepped_s = now_s
            rise.steps += 1
            if rise.steps == 1:
                rise.began_s, rise.front, rise.sent = now_s, self._front, self._sent
                rise.answers = 0
                rise.arrived = self._arrived
                rise.usual_per_s = self._arrival_rate.per_s
        if rise.steps >= STEPS_MIN:
            self._judge_rise(latency_s, now_s)

    def _judge_rise(self, latency_s: float, now_s: float) -> None:
        rise = self._rise
        backlog = self._sent - self._front
        advance = self._front - rise.front
        elapsed_s = now_s - rise.began_s
        is_in_order = rise.answers >= max(ANSWERS_MIN, ANSWERED_SHARE_MIN * advance)
        if backlog < BACKLOG_MIN or not is_in_order or elapsed_s < latency_s / 4:
            return
        served_per_s = advance / elapsed_s
        usual = rise.usual_per_s * elapsed_s
        sent = self._sent - rise.sent
        is_surge = self._arrived - rise.arrived > SURGE * usual + SURGE_DEVIATIONS * sqrt(usual)
        expected_s = backlog / served_per_s
        deviations = (sent - advance) / sqrt(sent + advance)
        found = _Evidence(latency_s - rise.from_s, expected_s - rise.from_s, expected_s / latency_s, deviations)
        needed = IN_A_SURGE if is_surge else AT_THE_USUAL_RATE
        if found.rise_s >= WAIT_S or all(have >= need for have, need in zip(found, needed, strict=True)):
            self._begin(served_per_s * latency_s, now_s)

    def excuse(self) -> None:
        """End the present rise, which has a known cause."""
        self._rise.step_s = inf

    def join(self, part: LatencyLimit, now_s: float) -> None:
        """Begin a limit, too, if a part of these requests has just got one, and the others do not overtake that part."""
        backlog, part_backlog = self._sent - self._front, part._sent - part._front
        if not self.is_limited and backlog >= part_backlog > 0:
            self._begin(part._high * backlog / part_backlog, now_s)

    def _begin(self, limit: float, now_s: float) -> None:
        self.is_limited = True
        self._is_low = False
        self._needed_s = now_s
        self._set(limit)

    # --- the test of a limit ----------------------------------------------------------------------------------------------------

    def _set(self, limit: float) -> None:
        self._high = max(limit, LIMIT_MIN)
        self._low_samples, self._high_samples = _Mean(), _Mean()
        self._enter(is_low=self._is_low)

    def _enter(self, *, is_low: bool) -> None:
        self._is_low = is_low
        half = ceil(self._high / 2)
        self.limit = half if is_low else 2 * half

    def scale(self, factor: float) -> None:
        """Multiply the limit, because replicas were added."""
        if self.is_limited:
            self._set(self._high * factor)

    def tick(self, now_s: float, wall_s: float) -> None:
        """Change the phase, and adapt or end the limit. Call it many times a second while `is_limited`."""
        phase_s = PHASE_S
        while phase_s < 1.5 * self.latency_s:
            phase_s *= PHASE_FACTOR
        self._forget_parked(now_s)
        if self.is_full and not self._is_low:
            self._needed_s = now_s
        if now_s - self._needed_s > UNNEEDED_PHASES * PHASE_S + phase_s:
            self.is_limited = False
            self.limit = inf
            self.excuse()
            return
        is_needed = now_s - self._needed_s < 1.5 * phase_s
        is_low = is_needed and wall_s % (2 * phase_s) < phase_s
        if is_low != self._is_low:
            self._settled_s = now_s + SETTLING * phase_s
            self._enter(is_low=is_low)
            self._adapt()

    def _adapt(self) -> None:
        low, high = self._low_samples, self._high_samples
        count = min(low.count, high.count)
        if count < SAMPLES_MIN or not high.total_s:
            return
        ratio = (low.total_s / low.count + SLACK_S) / (high.total_s / high.count)
        change = min((max(ratio, 1 / 2) / RATIO) ** 2, CHANGE_MAX)
        self._set(self._high * change ** (count / (count + SAMPLES_FOR_HALF_A_STEP)))

    def _forget_parked(self, now_s: float) -> None:
        """Stop counting old requests, except those of the backlog that the front is still working through."""
        age_s = max(PARKED_S_MIN, PARKED_LATENCIES * self.latency_s)
        parked = []
        for request, (number, sent_s) in self.requests.items():
            if now_s - sent_s < age_s + (WAIT_S if number > self._front else 0):
                break
            parked.append(request)
        for request in parked:
            del self.requests[request]
            self._tested.pop(request, None)
