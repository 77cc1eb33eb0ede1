"""The scheduling agent's loop, which proposes what placement/decide.py decides.

A round runs only while a task is pending, and only after a node, a queue, a volume or a task's state has changed, or a task has
come to count as endless. Two agents may both take themselves for the scheduler for a moment. That is safe, because the state
machine checks every placement.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from loggos.base.errors import InputError
from loggos.fleet.placement.decide import decide
from loggos.fleet.placement.tables import Tables
from loggos.fleet.placement.view import has_run_long
from loggos.fleet.rules.volumes import is_wanted
from loggos.fleet.state.table_rows import TaskState

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

logger = logging.getLogger(__name__)

COMMANDS_MAX: Final = 256  # proposed at once, like a controller's; the next round decides the rest again
IDLE_S: Final = 5.0  # between checks of whether this agent has become the scheduler, if no table changes
RETRY_S: Final = 1.0  # after commands were rejected or lost, and nothing has changed since; doubles up to the maximum
RETRY_MAX_S: Final = 16.0


class Placer:
    """Places pending tasks while this agent is the scheduler. `rounds` counts the rounds that it has run."""

    def __init__(self, context: Agent) -> None:
        self._context = context
        self._decided_on: object = None  # the inputs of the last round
        self._retry_at: float | None = None  # when to run a round even if the inputs are the same
        self._retry_s = RETRY_S
        self._seen = (context.log.cluster_ms, context.env.clock.monotonic())  # the log's clock, and when it was first read so
        self.rounds = 0
        context.env.spawner.spawn(self._run(), "fleet placer")

    async def _run(self) -> None:
        clock = self._context.env.clock
        while True:
            inputs = self._inputs()
            if inputs is None:
                self._decided_on = self._retry_at = None
            elif inputs != self._decided_on or (self._retry_at is not None and clock.monotonic() >= self._retry_at):
                self._decided_on = inputs
                await self._round()
                continue
            await self._context.changed(IDLE_S if self._retry_at is None else min(IDLE_S, self._retry_at - clock.monotonic()))

    def _inputs(self) -> object:
        """Return a value that changes with everything that a round depends on, or None if there is nothing to do."""
        context = self._context
        machine = context.machine
        if not context.is_scheduler or not machine.tasks_by_state.count(TaskState.PENDING):
            return None
        now_ms = self._cluster_ms()
        tasks = [task for task in machine.tasks if task.state is not TaskState.ENDED]
        terms = [(task.id, task.term, task.run != 0 and has_run_long(task, now_ms)) for task in tasks]
        volumes = [(volume, is_wanted(machine, volume)) for volume in machine.volumes]
        return context.epoch, list(machine.nodes), list(machine.queues), terms, volumes

    def _cluster_ms(self) -> int:
        """Return the cluster time. Except on the leader the log knows only that of its last entry, so the time since is added."""
        logged_ms, now_s = self._context.log.cluster_ms, self._context.env.clock.monotonic()
        if logged_ms != self._seen[0]:
            self._seen = (logged_ms, now_s)
        return logged_ms + int(1000 * (now_s - self._seen[1]))

    async def _round(self) -> None:
        context = self._context
        self.rounds += 1
        self._retry_at = None
        try:
            commands = decide(Tables.of(context.machine), self._cluster_ms(), context.config.id, context.epoch, context.log.level)
        except InputError as error:  # the agent must continue, so that the workload or the node can be corrected
            logger.error("cannot place tasks: %s", error)
            return
        outcomes = await asyncio.gather(*map(context.propose, commands[:COMMANDS_MAX]))
        failed = [outcome for outcome in outcomes if outcome is None or not outcome.is_done]
        if failed:
            if self._retry_s > RETRY_S and failed[0] is not None:
                logger.warning("a placement was rejected again: %s", failed[0].reason)
            self._retry_at = context.env.clock.monotonic() + self._retry_s
            self._retry_s = min(2 * self._retry_s, RETRY_MAX_S)
            return
        self._retry_s = RETRY_S
        if len(commands) > COMMANDS_MAX:
            self._decided_on = None
