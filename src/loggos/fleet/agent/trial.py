"""Runs the trial of a replica on this node, and proposes the verdict. fleet/rules/trials.py has the thresholds.

Each second, the replica is compared with the old ones in two ways: by its users' requests, as all nodes' proxies count them, and
by its front page, which needs no users. Nothing is stored, so an agent that restarts begins the trial again.
A trial runs on the replica's clock, which leaves out the time for which it is starved of CPU.

A replica that is held back (fleet/rules/overlap.py) gets no requests until another has passed. After that, its own are
compared, and also those of all new replicas together, since each of many gets few.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import Final

from loggos.base.addresses import join_address
from loggos.base.task_clock import task_timeout
from loggos.fleet.agent.agent import Agent
from loggos.fleet.agent.check_failures import CheckFailure, text_of
from loggos.fleet.agent.health import HealthCheck
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.agent.patience import PATIENCE_S_MIN
from loggos.fleet.agent.probes import Check, Probe, checks_of
from loggos.fleet.agent.tally import Tally, reports_of
from loggos.fleet.rules.overlap import has_passed, held_back
from loggos.fleet.rules.trials import (
    FINAL_MIN,
    can_fail_release,
    is_doubtful,
    is_strict,
    lacks_evidence,
    lone_failure,
    pace_failure,
    traffic_failure,
    trial_ms,
)
from loggos.fleet.specs.workloads import READY_TCP
from loggos.fleet.state.commands import EndTrial
from loggos.fleet.state.table_rows import RolloutState, Task

FRONT_PAGE: Final = "front_page"  # the request between agents for `front_page_problem`
ROUND_S: Final = 1.0
FOLLOWING_S: Final = 2.0  # for which a replica that was held back serves at least, after the verdict on another
EXTENSION_S: Final = 20.0  # of a doubtful trial; longer than HUNG_MS
PAGE_FAILURES_MIN: Final = 3  # in a row, over at least PAGE_FAILING_S
PAGE_FAILING_S: Final = 4.0
STARVED_SHARE: Final = 0.75  # of a trial, from which late answers are blamed on the machine; a busy replica waits less


async def front_page_problem(context: Agent, probe: Probe, task_id: int) -> str:
    """Return how the front page of a replica on this node fails, or "". Raises AgentUnreachableError if it is down."""
    task = context.machine.tasks.get(task_id)
    if task is None or task.node != context.config.id or not task.holds_room:
        raise AgentUnreachableError(f"it does not run task {task_id}")
    check = checks_of(context.machine, task).front_page
    if check is None:
        return "it has no HTTP route"
    failure = await probe.failure(task.port, check)
    if failure and await probe.failure(task.port, Check(READY_TCP)):
        raise AgentUnreachableError(f"task {task_id} accepts no connections")
    return text_of(failure)


async def keep_trying(context: Agent, probe: Probe, task_id: int, health: HealthCheck) -> None:
    """Try one start of a replica until it has passed. After a failure it gets another trial, unless it is reverted."""
    may_repeat = True
    excused_s = 0.0  # the length of the trials that were repeated for starvation, on the replica's clock
    while (task := context.machine.tasks.get(task_id)) is not None:
        if not task.is_on_trial or not task.is_active:
            break
        if not task.is_ready or not health.is_ready:
            await context.changed(ROUND_S)
            continue
        trial = Trial(context, probe, task, health)
        failure = await trial.run()
        if failure and trial.was_late_for_starvation and excused_s < EXTENSION_S:
            excused_s += max(trial.own_s, ROUND_S)
            continue
        if failure and may_repeat and await trial.recovers_from_flood():
            may_repeat = False
            continue
        outcome = None
        while outcome is None:
            outcome = await context.propose(EndTrial(task.node, context.epoch, task.id, task.restarts, failure))
            await asyncio.sleep(ROUND_S)


class Trial:
    """One trial of a replica that has become ready."""

    def __init__(self, context: Agent, probe: Probe, task: Task, health: HealthCheck) -> None:
        machine = context.machine
        workload = machine.workloads[task.workload]
        self._context = context
        self._probe = probe
        self._task = task
        self._health = health
        self._spec = machine.spec_of(task)
        self._needed_s = trial_ms(machine, task) / 1000
        others = (each for each in machine.open_tasks_of(task.workload) if each.revision != task.revision)
        self._old = [each for each in others if each.is_active and each.port and not each.is_on_trial and not each.is_orphaned]
        old_count = max((machine.spec_of(each).count for each in self._old), default=0)
        self._growth = max(self._spec.count / old_count, 1.0) if old_count else 1.0  # more replicas may each be smaller
        self._tally = self._tally_of([task])
        self._serves_since_s = -inf  # which is inf while it is held back
        self._joint: Tally | None = None  # of all new replicas, after this one was held back from visitors
        may_revert = workload.rollout is RolloutState.ROLLING and workload.stable not in (0, task.revision)
        may_revert |= can_fail_release(machine, task)  # which may have added or renamed the service
        self._is_compared = may_revert and (bool(self._old) or is_strict(self._spec))
        front_page = checks_of(machine, task).front_page
        self._front_page = front_page and replace(front_page, clock=health.clock)
        self._page = self._front_page if self._is_compared else None
        self._page_failures_s: list[float] = []
        self._old_page_works = False
        self._has_page_timed_out = False
        self._was_late = False  # its users' requests have failed it, and not by errors
        self._began_s = self._now_s()
        self._starved_before_s = health.clock.starved_s

    @property
    def own_s(self) -> float:
        """The time since the trial began, on the replica's clock."""
        return self._now_s() - self._began_s

    @property
    def was_late_for_starvation(self) -> bool:
        """Whether the replica has failed only by late answers, and has waited for a CPU for most of the trial."""
        starved_s = self._health.clock.starved_s - self._starved_before_s
        return self._was_late and starved_s > STARVED_SHARE * (starved_s + self.own_s)

    async def run(self) -> str:
        """Return how the replica has failed, as the end of a sentence about it, or "" once it has passed."""
        needed_s = self._needed_s
        steady_since_s = self._now_s()
        deadline_s = steady_since_s + needed_s + self._spec.timing.start_ms / 1000
        lapses = self._health.lapses
        while True:
            self._health.clock.watch()
            if not self._health.is_ready or self._health.lapses != lapses:
                lapses = self._health.lapses
                steady_since_s = self._now_s()
                if steady_since_s >= deadline_s:
                    return f"did not stay ready for {needed_s:g} s: {self._health.last_problem}"
            self._follow_hold()
            is_final = self._left_s(steady_since_s) <= -EXTENSION_S
            if failure := self._memory_failure() or await self._traffic_failure(is_final) or await self._page_failure():
                return failure
            left_s = self._left_s(steady_since_s)
            is_over = is_final or (left_s <= 0 and not self._has_doubts())
            may_hang = not self._health.is_ready or self._health.is_silent_since(steady_since_s + needed_s)
            if is_over and not may_hang:
                return ""
            await self._pause(left_s if 0 < left_s < ROUND_S else ROUND_S)

    async def recovers_from_flood(self) -> bool:
        """Return whether the replica may have failed only because it began with a backlog, and has then worked that off.

        Under overload, all proxies fill a new replica at once, before they know how many requests it can take.
        """
        new = self._tally.new
        was_only_late = (new.unanswered > 0 or self._has_page_timed_out) and new.failed < FINAL_MIN
        if self._front_page is None or not (self._tally.was_overloaded and was_only_late):
            return False
        with suppress(TimeoutError):
            async with task_timeout(PATIENCE_S_MIN, self._health.clock):
                check = replace(self._front_page, expects="response", timeout_s=PATIENCE_S_MIN)
                return not await self._probe.failure(self._task.port, check)
        return False

    def _is_held_back(self) -> bool:
        return self._task.id in held_back(self._context.machine, self._task.workload)

    def _follow_hold(self) -> None:
        """Note when the replica begins to get requests. Its samples begin then, so that both cover the same time."""
        if self._is_held_back():
            self._serves_since_s = inf
        elif self._serves_since_s == inf:
            self._serves_since_s = self._now_s()
            if self._tally.old.total or self._tally.old.has_work:
                tasks = self._context.machine.open_tasks_of(self._task.workload)
                self._joint = self._tally_of(each for each in tasks if each.revision == self._task.revision)
            self._tally = self._tally_of([self._task])

    def _left_s(self, steady_since_s: float) -> float:
        """Return the time until the replica has both stayed ready and served for long enough."""
        joint = self._joint
        if not has_passed(self._context.machine, self._task) or (joint and lacks_evidence(joint.new, joint.old)):
            serving_s = self._needed_s
        else:
            serving_s = min(FOLLOWING_S, self._needed_s) if joint else 0.0
        return max(steady_since_s + self._needed_s, self._serves_since_s + serving_s) - self._now_s()

    def _has_doubts(self) -> bool:
        looks_worse = any(is_doubtful(tally.new, tally.old) for tally in (self._tally, self._joint) if tally)
        return self._health.is_failing or bool(self._page_failures_s) or self._tally.pace.lags or looks_worse

    async def _pause(self, seconds: float) -> None:
        """Wait for the next round, which begins at once when the replica stops being held back."""
        if self._serves_since_s < inf:
            await asyncio.sleep(seconds)
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self._is_held_back():
                    await self._context.changed(seconds)

    def _tally_of(self, new: Iterable[Task]) -> Tally:
        return Tally([self._address(each) for each in new], [self._address(each) for each in self._old], self._growth)

    def _memory_failure(self) -> str:
        """A server replaces a worker that was killed, so the replica itself does not restart."""
        kills = (self._context.machine.tasks.get(self._task.id) or self._task).oom_kills
        if not kills or not self._is_compared or not self._old or any(each.oom_kills for each in self._old):
            return ""
        return f"had a process killed at its memory limit of {self._spec.resources.memory_mib:,} MiB"

    async def _traffic_failure(self, is_final: bool) -> str:
        if not self._is_compared or not self._spec.routes:
            return ""
        tally = self._tally
        reports = await reports_of(self._context, self._task.workload)
        for each in filter(None, (tally, self._joint)):
            each.add(reports, self._context.env.clock.monotonic())
        if not self._old:
            return lone_failure(tally.new)
        gets_its_share = not self._spec.is_sticky  # otherwise the old replicas keep their visitors
        is_pace_due = is_final and gets_its_share
        failure = traffic_failure(tally.new, tally.old, is_final=is_final) or (pace_failure(tally.pace) if is_pace_due else "")
        if not failure and self._joint:
            tally = self._joint
            failure = traffic_failure(tally.new, tally.old, is_final=is_final)
            failure = failure and f"and the other new replicas {failure}"
        self._was_late = bool(failure) and tally.new.failed < FINAL_MIN
        return failure

    async def _page_failure(self) -> str:
        if self._page is None:
            return ""
        failure = await self._probe.failure(self._task.port, self._page)
        if failure and failure.is_timeout:
            self._has_page_timed_out = True
            visitors_wait = not self._tally.new.is_prompt and not self._tally.old.is_prompt
            if visitors_wait:
                failure = None  # on both revisions, so it depends on chance which of them has a free worker
        if failure and await self._is_shared(failure, self._page.timeout_s + 2 * ROUND_S):
            self._page = None  # it says nothing about the revision, and further requests could occupy all workers
            failure = None
        failures_s = self._page_failures_s = [*self._page_failures_s, self._now_s()] if failure else []
        if len(failures_s) < PAGE_FAILURES_MIN or failures_s[-1] - failures_s[0] < PAGE_FAILING_S:
            return ""
        contrast = ", while an old replica's works" if self._old_page_works else ""
        return f"gave a 5xx or no answer for its front page {len(failures_s)} times in a row{contrast}: {text_of(failure)}"

    async def _is_shared(self, failure: CheckFailure, timeout_s: float) -> bool:
        """Return whether the front page may fail on the old revision too. If no old replica responds, only a 500 is blamed."""
        for old in self._old:
            with suppress(AgentUnreachableError):
                self._old_page_works = not await self._context.ask(old.node, FRONT_PAGE, old.id, str, timeout_s)
                return not self._old_page_works
        return not self._old_page_works and not (is_strict(self._spec) and failure.status == 500)

    def _address(self, task: Task) -> str:
        node = self._context.machine.nodes.get(task.node)
        return join_address(node.offer.host, task.port) if node is not None else ""

    def _now_s(self) -> float:
        return self._health.clock.monotonic()
