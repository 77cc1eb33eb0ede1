"""The leases of exclusive tasks (safety rule F4).

The runner kills such a task two thirds of a lease after the last confirmed heartbeat of the agent was *sent*. The leader received
that heartbeat before it applied the agent's fence, and a successor starts a whole lease after that (F5). The remaining third
allows for clocks that run at different rates.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING

from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.fleet.state.table_rows import Task, TaskState

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent


class TaskLeases:
    """Moves the deadlines of this node's exclusive tasks whenever the leader confirms a heartbeat.

    The agent's registration must stamp its heartbeats with the runner's clock.
    """

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self._held: dict[int, int] = {}  # the length of each task's lease, by id
        self._confirmed = asyncio.Event()
        agent.registration.on_confirmed = self._on_confirmed
        agent.env.spawner.spawn(self._keep_renewing(), "leases")

    def hold(self, leases_ms: dict[int, int]) -> None:
        """Set the exclusive tasks that the runner has, with the length of their leases."""
        if leases_ms != self._held:
            self._held = leases_ms
            self._confirmed.set()

    def may_renew(self, task: Task) -> bool:
        """Return whether this agent's present epoch has adopted the task, which is still this node's to run."""
        return task.epoch == self._agent.epoch != 0 and task.state is not TaskState.ENDED

    def confirmed_ms(self) -> int | None:
        """Return when the last confirmed heartbeat of the present epoch was sent, or None if there is none."""
        return self._agent.registration.confirmed_ms

    def deadline_ms(self, task_id: int, lease_ms: int) -> int | None:
        """Return the time on the runner's clock until which a task may run, or None if this agent cannot grant any."""
        task = self._agent.machine.tasks.get(task_id)
        sent_ms = self.confirmed_ms()
        if task is None or sent_ms is None or not self.may_renew(task):
            return None
        return sent_ms + 2 * lease_ms // 3

    def _on_confirmed(self) -> None:
        if self._held:
            self._confirmed.set()

    async def _keep_renewing(self) -> None:
        while True:
            await self._confirmed.wait()
            self._confirmed.clear()
            deadlines_ms = {task: at_ms for task, lease_ms in self._held.items() if (at_ms := self.deadline_ms(task, lease_ms))}
            if deadlines_ms:
                with suppress(RunnerUnavailableError):  # repeated after the next heartbeat
                    await self._agent.runner.renew(deadlines_ms)
