"""What a service decides is proposed where the cluster leads, once, in time, and after a leader is lost by the next one."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from loggos.base.errors import OverloadedError
from loggos.base.ids import Index, NodeId, Stamps
from loggos.base.interfaces import Environment
from loggos.base.state_machine import Command, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table
from loggos.node.controller import CONTROLLER_COMMANDS_MAX, CONTROLLER_RETRY_MS, Changed, Controller
from loggos.node.log_listeners import BaseLogListener
from loggos.sim.environment.hosts import SimEnvironment
from tests.node.kit import LEDGER, ClusterNode, Ledger, MemberCluster, in_simulation
from tests.waiting import until

WORK = 9
LATER_MS = 700


class Task(Record, frozen=True):
    number: int
    due_ms: int
    is_done: bool = False


class Add(Command, frozen=True, tag=1):
    first: int
    count: int
    in_ms: int


class Finish(Command, frozen=True, tag=2):
    number: int


class Work(TableStateMachine):
    ID = WORK

    def __init__(self) -> None:
        self.tasks: Table[int, Task] = Table(Task, lambda task: task.number)
        self.refused = 0
        super().__init__((self.tasks,), {Add: self._add, Finish: self._finish})

    def _add(self, command: Add, index: Index, stamps: Stamps) -> int:
        for number in range(command.first, command.first + command.count):
            self.tasks.put(Task(number, stamps.cluster_ms + command.in_ms))
        return 0

    def _finish(self, command: Finish, index: Index, stamps: Stamps) -> int:
        task = self.tasks[command.number]
        if task.is_done:
            self.refused += 1
            raise CommandRejectedError("it is done")
        self.tasks.put(Task(task.number, task.due_ms, is_done=True))
        return 0


class Deciding:
    """A cluster whose nodes all have a controller that finishes tasks when they are due."""

    def __init__(self, cluster: MemberCluster) -> None:
        self.cluster = cluster
        self.calls: list[tuple[int, int]] = []  # node, how many rows had changed
        cluster.machines = lambda number: [Ledger(), Work()]
        cluster.attach = self.attach

    def attach(self, node: ClusterNode) -> None:
        work: Work = node.machines[1]

        def steps(changed: Changed, cluster_ms: int) -> tuple[Sequence[Command], int | None]:
            self.calls.append((node.number, len(changed[0])))
            open_tasks = [task for key in changed[0] if not (task := work.tasks[key]).is_done]
            due = [Finish(task.number) for task in open_tasks if task.due_ms <= cluster_ms]
            return due, min((task.due_ms for task in open_tasks if task.due_ms > cluster_ms), default=None)

        assert node.env is not None
        Controller(node.env, node.replica, WORK, [work.tasks], steps)

    async def add(self, number: int, first: int, count: int, in_ms: int = 0) -> None:
        await self.cluster.propose(number, Add(first, count, in_ms).encoded(), machine=WORK)

    def done(self, node: ClusterNode) -> int:
        return sum(task.is_done for task in node.machines[1].tasks)


@pytest.mark.parametrize("count", [1, CONTROLLER_COMMANDS_MAX + 10])
def test_the_leader_alone_decides_and_each_thing_once(count: int) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        deciding = Deciding(cluster)
        cluster.start()
        leader = await cluster.until_led()
        for number in cluster.nodes:
            await deciding.add(number, first=1_000 * number, count=count)
        await until(lambda: all(deciding.done(node) == 3 * count for node in cluster.running()))
        assert {node for node, _ in deciding.calls} == {leader.number}
        assert leader.machines[1].refused == 0
        calls = len(deciding.calls)
        await cluster.propose(1, b"a=1")
        await asyncio.sleep(1)
        assert len(deciding.calls) == calls, "nothing that it looks at has changed"

    in_simulation(scenario)


def test_the_controller_clears_a_large_backlog_without_pausing_between_rounds() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        deciding = Deciding(cluster)
        cluster.start()
        leader = await cluster.until_led()
        count = 4 * CONTROLLER_COMMANDS_MAX
        await deciding.add(leader.number, first=1, count=count)
        await until(lambda: len(leader.machines[1].tasks))
        await until(lambda: deciding.done(leader) == count, CONTROLLER_RETRY_MS / 1000)
        assert leader.machines[1].refused == 0

    in_simulation(scenario)


class Flood(BaseLogListener):
    """A service that always has more to write than the log takes, where the cluster leads."""

    def __init__(self, node: ClusterNode) -> None:
        self.node, self.refusals = node, 0
        node.replica.outbox.limit(2_000)
        node.replica.subscribe(LEDGER, self)

    def batch_done(self, index: Index) -> None:
        try:
            while self.node.replica.leader == self.node.number:
                self.node.replica.propose(LEDGER, b"flood=1")
        except OverloadedError:
            self.refusals += 1


def test_controller_commands_are_accepted_while_the_log_is_overloaded() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        deciding = Deciding(cluster)
        floods: dict[int, Flood] = {}

        def attach(node: ClusterNode) -> None:
            floods[node.number] = Flood(node)  # before the controller, so it never finds room
            deciding.attach(node)

        cluster.attach = attach
        cluster.start()
        leader = await cluster.until_led()
        await cluster.propose(leader.number, b"a=1")
        await until(lambda: floods[leader.number].refusals > 10)
        await deciding.add(leader.number % 3 + 1, first=1, count=1)
        await until(lambda: deciding.done(leader) == 1, 2.0)

    in_simulation(scenario)


class Deaf:
    """A log that takes everything, and of which nothing is heard again."""

    cluster_ms = 0

    def __init__(self) -> None:
        self.taken: list[bytes] = []

    def subscribe(self, machine: int, follower: object) -> None: ...

    def propose(self, machine: int, command: bytes, **how: object) -> None:
        self.taken.append(command)


def test_the_controller_proposes_a_command_again_after_an_interruption() -> None:
    """By a node that lost its lead and has it again, say."""
    with SimEnvironment(1) as env:

        async def node(ports: Environment) -> None:
            log, command = Deaf(), Finish(7)
            controller = Controller(ports, log, WORK, [Work().tasks], lambda changed, cluster_ms: ([command], None))  # type: ignore[arg-type]
            controller.leader_changed(NodeId(1), True)
            await asyncio.sleep(3 * CONTROLLER_RETRY_MS / 1000)
            assert log.taken == [command.encoded()], "it is out"
            controller.interrupted()
            await asyncio.sleep(3 * CONTROLLER_RETRY_MS / 1000)
            assert log.taken == [command.encoded()] * 2

        async def main() -> None:
            await asyncio.wait([env.host("one").start(node)])

        env.run(main(), limit_s=10)
        assert not env.failures


def test_the_controller_wakes_at_its_deadline_on_an_idle_log() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        deciding = Deciding(cluster)
        cluster.start()
        leader = await cluster.until_led()
        await deciding.add(1, first=1, count=5, in_ms=LATER_MS)
        await asyncio.sleep(LATER_MS / 1000 / 2)
        await deciding.add(1, first=11, count=5, in_ms=10 * LATER_MS)
        assert deciding.done(leader) == 0
        await until(lambda: deciding.done(leader) == 5, LATER_MS / 1000)
        await until(lambda: deciding.done(leader) == 10, 11 * LATER_MS / 1000)

    in_simulation(scenario)


def test_the_next_leader_continues_with_what_is_left() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        deciding = Deciding(cluster)
        cluster.start()
        leader = await cluster.until_led()
        await deciding.add(leader.number, first=1, count=5, in_ms=LATER_MS)
        await until(lambda: all(len(node.machines[1].tasks) == 5 for node in cluster.running()))
        await cluster.stop(leader.number)
        await until(lambda: all(deciding.done(node) == 5 for node in cluster.running()))
        assert {node for node, _ in deciding.calls if node != leader.number} == {cluster.leader and cluster.leader.number}

    in_simulation(scenario)


class Overloaded(Deaf):
    """A log that rejects the first proposal."""

    has_rejected = False

    def propose(self, machine: int, command: bytes, **how: object) -> None:
        if not self.has_rejected:
            self.has_rejected = True
            raise OverloadedError("the log is full")
        super().propose(machine, command, **how)


def test_the_controller_retries_a_rejected_proposal_and_plans_nothing_while_it_is_in_flight() -> None:
    with SimEnvironment(1) as env:

        async def node(ports: Environment) -> None:
            log, commands = Overloaded(), [Finish(7), Finish(8)]
            controller = Controller(ports, log, WORK, [Work().tasks], lambda changed, cluster_ms: (commands, LATER_MS))  # type: ignore[arg-type]
            controller.leader_changed(NodeId(1), True)
            await asyncio.sleep(CONTROLLER_RETRY_MS / 1000 / 2)
            assert log.has_rejected and not log.taken
            await asyncio.sleep(CONTROLLER_RETRY_MS / 1000)
            assert log.taken == [command.encoded() for command in commands]
            await asyncio.sleep(3 * LATER_MS / 1000)
            assert len(log.taken) == len(commands)

        async def main() -> None:
            await env.host("one").start(node)

        env.run(main(), limit_s=10)
        assert not env.failures
