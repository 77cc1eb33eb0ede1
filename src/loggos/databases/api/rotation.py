"""The agent's component that keeps its node's database instances in step with their credentials, and advances rotations.

The scheduling agent takes each step, so a rotation ends without the command that began it. handlers/rotations.py has the stages.
"""

from __future__ import annotations

import asyncio
import logging
from collections import defaultdict
from typing import TYPE_CHECKING, Final

import msgspec

from loggos.base.errors import LoggosError, NotReadyError
from loggos.base.polling import seconds_until_tick
from loggos.databases.api.endpoints import DB_ROTATE, DB_ROTATION, OfDatabase, Rotate
from loggos.fleet.agent.calls import Routes, commit
from loggos.fleet.agent.managed_parts import rotation_part
from loggos.fleet.api.workload_rows import find_rows
from loggos.fleet.machine.handlers.rotations import former_holders
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.managed.repeats import Repeats
from loggos.fleet.managed.views import RotationView
from loggos.fleet.state.commands import ROTATION_LEVEL, AdvanceRotation, BeginRotation
from loggos.fleet.state.table_rows import Rotation, RotationStage, Task, TaskState
from loggos.node.api import Call, route_table, serve
from loggos.node.feature_levels import level_not_active_error

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host

ENFORCE: Final = "credentials.enforce"  # the request to an agent, with the id of one of its tasks
ENFORCE_S: Final = 20.0
RECONCILE_MS: Final = 5_000
STEP_S: Final = 0.5
IDLE_S: Final = 60.0
_STEPS: Final = ("done", "adding", "restarting", "retiring")  # by stage

logger = logging.getLogger("loggos.fleet")


class Rotations:
    """Serves `routes`."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._agent = agent = host.agent
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # by database
        self._kept: set[int] = set()  # this node's instances
        self._advanced: dict[str, str] = {}  # the rotations that this agent advances, each with what its step waits for
        self.routes: Routes = route_table(
            serve(DB_ROTATE, self._begin),
            serve(DB_ROTATION, self._show),
        )
        agent.answer(ENFORCE, int, self._enforce)
        agent.answer("credentials.obstacle", str, self._obstacle)
        agent.env.spawner.spawn(self._run(), "rotations")

    async def _begin(self, call: Call, arguments: Rotate) -> int:
        agent = self._agent
        if agent.log.level < ROTATION_LEVEL:
            raise level_not_active_error("`loggos db rotate`", ROTATION_LEVEL, agent.log.level)
        name = find_rows(agent.machine, call, arguments.name).name
        number = await commit(agent, BeginRotation(name, arguments.now, call.principal.name))
        agent.access.record_administration(
            call.principal, "db rotate", call.client, database=name, round=number, now=arguments.now
        )
        return number

    async def _show(self, call: Call, arguments: OfDatabase) -> RotationView:
        agent = self._agent
        machine = agent.machine
        rotation = machine.rotation_of(find_rows(machine, call, arguments.name).name)
        view = RotationView(rotation.name, rotation.round, _STEPS[rotation.stage], caveat=rotation.caveat)
        if rotation.stage is RotationStage.SETTLED:
            return view
        if rotation.stage is RotationStage.SWITCHED:
            return msgspec.structs.replace(view, waits_for=tuple(map(self._holder, former_holders(machine, rotation))))
        try:
            _, scheduler = min(((node.epoch, node.node) for node in machine.nodes if node.is_live), default=(0, agent.config.id))
            obstacle = await agent.ask(scheduler, "credentials.obstacle", rotation.name, str)
        except LoggosError as error:
            obstacle = str(error)
        return msgspec.structs.replace(view, waits_for=(obstacle,) if obstacle else ())

    def _holder(self, task: Task) -> str:
        machine = self._agent.machine
        kind = "session" if machine.spec_of(task).session else "batch task" if task.run else "replica"
        where = "" if machine.is_visible(task) else f" on node {task.node}, which does not respond"
        return f"{kind} {task.id} of {machine.spec_of(task).acts_as}{where}"

    async def _obstacle(self, name: str) -> str:
        return self._advanced.get(name, "")

    async def _run(self) -> None:
        agent = self._agent
        machine = agent.machine
        while True:
            for task in machine.tasks_on(agent.config.id):
                if task.state is TaskState.RUNNING and task.id not in self._kept and managed_of(machine.spec_of(task)).rotates:
                    self._kept.add(task.id)
                    agent.env.spawner.spawn(self._keep(task.id), "keep credentials")
            for rotation in machine.rotations if agent.is_scheduler else ():
                if self._is_due(rotation) and rotation.name not in self._advanced:
                    self._advanced[rotation.name] = ""
                    agent.env.spawner.spawn(self._advance(rotation.name), "advance rotation")
            await agent.changed(IDLE_S)

    # --- on an instance's node --------------------------------------------------------------------------------------------------

    async def _keep(self, number: int) -> None:
        """Enforce an instance's credentials periodically, and as soon as its role or its database's specification changes."""
        machine = self._agent.machine
        loop = self._agent.env.loop
        seen: object = None
        due_s = 0.0
        failure = ""
        repeats = Repeats()
        while (task := machine.tasks.get(number)) and task.holds_room:
            inputs = task.is_primary, task.is_ready, machine.workloads[task.workload].revision, machine.rotation_of(task.workload)
            if inputs == seen and loop.time() < due_s:
                await self._agent.changed(due_s - loop.time())
            else:
                part = rotation_part(managed_of(machine.spec_of(task)))
                written = await part.written(self._host, task) if inputs == seen else None
                seen = inputs
                try:
                    if repeats.is_needed(written, loop.time()):
                        await self._enforce(number)
                        repeats.passed(loop.time())
                    failure = ""
                except (LoggosError, OSError) as error:
                    if not failure:
                        logger.warning("credentials cannot be reconciled yet", {"database": task.workload, "why": str(error)})
                    failure = str(error)
                due_s = loop.time() + seconds_until_tick(self._agent.env.clock, RECONCILE_MS)
                await asyncio.sleep(STEP_S)
        self._kept.discard(number)

    async def _enforce(self, number: int) -> None:
        agent = self._agent
        if (task := agent.machine.tasks.get(number)) is None:
            return
        async with self._locks[task.workload]:
            if not await agent.catch_up():  # an agent that is cut off would bring back former credentials
                raise NotReadyError("its agent does not reach the leader")
            task = agent.machine.tasks.get(number)
            if task is not None and task.holds_room and task.node == agent.config.id:
                await rotation_part(managed_of(agent.machine.spec_of(task))).enforce(self._host, task)

    # --- on the scheduling agent ------------------------------------------------------------------------------------------------

    def _is_due(self, rotation: Rotation) -> bool:
        return rotation.stage is not RotationStage.SETTLED and rotation.name in self._agent.machine.workloads

    async def _advance(self, name: str) -> None:
        agent = self._agent
        while agent.is_scheduler and self._is_due(rotation := agent.machine.rotation_of(name)):
            try:
                await self._step(rotation)
                self._advanced[name] = ""
            except (LoggosError, OSError) as error:
                self._advanced[name] = str(error)
            await asyncio.sleep(STEP_S)
        del self._advanced[name]

    async def _step(self, rotation: Rotation) -> None:
        agent = self._agent
        machine = agent.machine
        managed = managed_of(machine.spec_of(machine.workloads[rotation.name]))
        is_switched = rotation.stage is RotationStage.SWITCHED
        if not managed.rotates or (is_switched and former_holders(machine, rotation) and not rotation.is_urgent):
            return
        caveat = ""
        if is_switched:
            caveat = await rotation_part(managed).why_internal_stays(self._host, rotation.name)
        else:
            await self._confirm(rotation.name)
        await commit(agent, AdvanceRotation(rotation.name, rotation.round, rotation.stage, caveat))

    async def _confirm(self, name: str) -> None:
        """Return once the instances have the present credentials. One on a node that is down gets them when that returns."""
        machine = self._agent.machine
        tasks = [task for task in machine.open_tasks_of(name) if task.state is TaskState.RUNNING and machine.is_visible(task)]
        if not any(task.is_primary or (task.is_ready and not machine.spec_of(task).primary) for task in tasks):
            raise NotReadyError(f"a primary of {name}")
        for task in tasks:
            try:
                await self._agent.ask(task.node, ENFORCE, task.id, type(None), ENFORCE_S)
            except LoggosError as error:
                raise NotReadyError(f"replica {task.number} of {name} ({error})") from None
