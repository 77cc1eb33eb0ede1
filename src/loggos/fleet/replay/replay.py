"""Replays a trace under one policy, and measures allocation, failures and fragmentation.

There are two modes. Without departures, pods arrive in the order of the trace and never end. A pod that does not fit on arrival
has failed. This fills the fleet as far as the policy can, and so compares packing. With departures, pods arrive at their creation
times and run for their recorded durations. A pod that does not fit waits, and waiting times and utilization are measured.

Source of the measures: Weng et al., USENIX ATC 2023, section 3 (fragmentation) and section 6 (unallocated GPUs).
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from typing import Final, NamedTuple

from loggos.fleet.replay.trace import Trace
from loggos.fleet.scheduler import scores
from loggos.fleet.scheduler.events import Event, JobSubmitted, JobWithdrawn, NodeJoined, TaskEnded
from loggos.fleet.scheduler.fleet import Fleet
from loggos.fleet.scheduler.scheduler import Scheduler, SchedulingPolicy
from loggos.fleet.scheduler.specs import DEVICE_MILLI, GPU, TaskId

SAMPLES: Final = 120  # points per plot: about one for every seven pixels


class UsageSample(NamedTuple):
    """The fleet's utilization at one moment, as fractions of its capacity.

    `at` is the time in seconds or, in a replay in which pods never end, the number of pods that have arrived.
    """

    at: float
    gpu: float
    cpu: float
    memory: float
    fragmented: float  # the free GPU share that a task of the workload cannot use, on average
    waiting: int


@dataclass(frozen=True, slots=True)
class ReplayOutcome:
    """The result of replaying a trace of pods under one scheduling policy. GPU amounts are in GPUs, and may be fractional.

    `failed` counts the pods that never started. The waiting times cover the pods that waited and then started.
    """

    policy: str
    departures: bool
    pods: int
    gpus: int
    gpus_asked: float
    gpus_allocated: float  # the final value or, with departures, the mean over time
    failed: int
    fragmented_gpus: float  # likewise
    cpu: float
    memory: float
    gpus_peak: float = 0.0
    waited: int = 0
    wait_mean_s: float = 0.0
    wait_max_s: float = 0.0
    samples: tuple[UsageSample, ...] = field(default=(), repr=False)

    @property
    def gpus_unallocated(self) -> float:
        """The number of GPUs that are not allocated."""
        return self.gpus - self.gpus_allocated


class UsageSampler:
    """Measures a fleet's utilization and GPU fragmentation."""

    def __init__(self, fleet: Fleet, workload: Sequence[scores.Class]) -> None:
        self.fleet = fleet
        self.measure = scores.FragmentationGradient(workload)

    def utilization(self, resource: str) -> float:
        """Return the fraction of the fleet's total capacity of a resource, such as "cpu_milli", that running tasks hold."""
        capacity = self.fleet.queues.capacity.get(resource, 0)
        used = sum(share.used.get(resource, 0) for share in self.fleet.queues.roots)
        return used / capacity if capacity else 0.0

    def sample(self, at: float) -> UsageSample:
        """Measure the fleet's utilization and GPU fragmentation. `at` is the sample's time, or the number of pods so far."""
        capacity = self.fleet.queues.capacity.get(GPU, 0)
        fragments = sum(self.measure.fragments_milli(node_state) for node_state in self.fleet.nodes())
        fragmented = fragments / capacity if capacity else 0.0
        waiting = sum(len(state.pending) for state in self.fleet.waiting.values())
        return UsageSample(
            at, self.utilization(GPU), self.utilization("cpu_milli"), self.utilization("memory_mib"), fragmented, waiting
        )


def replay(trace: Trace, score: str, departures: bool = False, foresight: bool = True) -> ReplayOutcome:
    """Replay the pods of `trace` through the scheduler with the scoring function `score`, and return the measurements.

    With `departures`, pods end after their recorded durations; otherwise they run forever. With `foresight`, scoring functions
    that plan for future tasks know the trace's mix of tasks, but not their order, as if from the users' history. Without it they
    learn the mix as pods arrive. Raises ConfigError for an unknown scoring function.
    """
    workload = tuple(pod.job for pod in trace.pods) if foresight else ()
    policy = SchedulingPolicy(score, preempt=False, backfill=departures, explain=False, runners_up=0, workload=workload)
    scheduler = Scheduler(policy)
    classes: dict[object, scores.Class] = {}
    for pod in trace.pods:
        shape = scheduler.fleet.shape(pod.job.request, pod.job.constraints, pod.job.tolerates)
        classes[shape] = scores.Class(shape, classes[shape].weight + 1 if shape in classes else 1)
    sampler = UsageSampler(scheduler.fleet, list(classes.values()))
    start_s = min(pod.created_s for pod in trace.pods)
    scheduler.step([NodeJoined(node) for node in trace.nodes], start_s)
    return _with_departures(trace, scheduler, sampler) if departures else _one_pass(trace, scheduler, sampler)


def _one_pass(trace: Trace, scheduler: Scheduler, sampler: UsageSampler) -> ReplayOutcome:
    failed = 0
    samples = [sampler.sample(0)]
    every = max(1, len(trace.pods) // SAMPLES)
    events: list[Event] = []
    for number, pod in enumerate(trace.pods, 1):
        plan = scheduler.step([*events, JobSubmitted(pod.job)], max(scheduler.now_s, pod.created_s))
        events = [JobWithdrawn(pending.job) for pending in plan.pending]
        failed += len(plan.pending)
        if number % every == 0 or number == len(trace.pods):
            samples.append(sampler.sample(number))
    last = samples[-1]
    return _outcome(trace, scheduler, False, failed, last, samples)


def _with_departures(trace: Trace, scheduler: Scheduler, sampler: UsageSampler) -> ReplayOutcome:
    """Replay `trace` through `scheduler`, ending each pod after its recorded duration, and return utilization and waiting times.

    At equal times, pods end before others arrive, so that the arriving pods can use the freed resources.
    """
    arrivals = sorted(range(len(trace.pods)), key=lambda number: (trace.pods[number].created_s, number))
    numbers = {pod.job.name: number for number, pod in enumerate(trace.pods)}
    ends: list[tuple[float, int]] = []
    waits: list[float] = []
    samples = [sampler.sample(scheduler.now_s)]
    first_s = samples[0].at
    last_s = trace.pods[arrivals[-1]].created_s
    arrived = 0
    peak = 0.0
    while arrived < len(arrivals) or ends:
        next_s = trace.pods[arrivals[arrived]].created_s if arrived < len(arrivals) else ends[0][0]
        now_s = min(next_s, ends[0][0]) if ends else next_s
        events: list[Event] = []
        while ends and ends[0][0] <= now_s:
            events.append(TaskEnded(TaskId(trace.pods[heapq.heappop(ends)[1]].job.name, 0)))
        while arrived < len(arrivals) and trace.pods[arrivals[arrived]].created_s <= now_s:
            events.append(JobSubmitted(trace.pods[arrivals[arrived]].job))
            arrived += 1
        for placed in scheduler.step(events, now_s).placed:
            pod = trace.pods[numbers[placed.task.job]]
            waits.append(now_s - pod.created_s)
            if pod.runtime_s is not None:
                heapq.heappush(ends, (now_s + pod.runtime_s, numbers[placed.task.job]))
        peak = max(peak, sampler.utilization(GPU))
        if now_s <= last_s and now_s - samples[-1].at >= (last_s - first_s) / SAMPLES:
            samples.append(sampler.sample(now_s))
    mean = _mean(samples, last_s)
    waited = [wait for wait in waits if wait > 0]
    outcome = _outcome(trace, scheduler, True, len(trace.pods) - len(waits), mean, samples)
    wait_mean_s = sum(waited) / len(waited) if waited else 0.0
    return replace(
        outcome,
        gpus_peak=peak * outcome.gpus,
        waited=len(waited),
        wait_mean_s=wait_mean_s,
        wait_max_s=max(waited, default=0.0),
    )


def _mean(samples: Sequence[UsageSample], end_s: float) -> UsageSample:
    """Return the time-weighted mean of utilization samples up to `end_s`. If no time passes, return the last sample."""
    times = [*(sample.at for sample in samples), max(end_s, samples[-1].at)]
    spans = [after - at for at, after in pairwise(times)]
    total = sum(spans)
    if not total:
        return samples[-1]
    means = [sum(sample[index] * span for sample, span in zip(samples, spans, strict=True)) / total for index in range(1, 5)]
    return UsageSample(end_s, means[0], means[1], means[2], means[3], 0)


def _outcome(
    trace: Trace, scheduler: Scheduler, departures: bool, failed: int, summary: UsageSample, samples: Sequence[UsageSample]
) -> ReplayOutcome:
    gpus = sum(node.gpus for node in trace.nodes)
    asked = sum(pod.job.request.totals().get(GPU, 0) for pod in trace.pods) / DEVICE_MILLI
    return ReplayOutcome(
        policy=scheduler.policy.score, departures=departures, pods=len(trace.pods), gpus=gpus, gpus_asked=asked,
        gpus_allocated=summary.gpu * gpus, failed=failed, fragmented_gpus=summary.fragmented * gpus,
        cpu=summary.cpu, memory=summary.memory, gpus_peak=max(sample.gpu for sample in samples) * gpus, samples=tuple(samples),
    )  # fmt: skip
