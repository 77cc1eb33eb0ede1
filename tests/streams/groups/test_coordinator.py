"""A broker's coordinator, with a log that takes commands when asked to, and clocks that never ring by themselves."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from loggos.base.limits import COMMAND_BYTES_MAX
from loggos.base.state_machine import Outcome
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.commands import AssignPartitions, OffsetCommit, PartitionOffset, StartGeneration
from loggos.streams.groups.coordinator import GroupCoordinator
from loggos.streams.groups.table_rows import Member
from loggos.streams.kafka import classic_groups, offset_commit_fetch
from loggos.streams.kafka.apis import Request
from tests.streams.groups.kit import TOPIC, driver, machine_of

COMMIT = OffsetCommit("g", (PartitionOffset(TOPIC, 0, 7),), 1, "a")


class Broker:
    """It coordinates the stable group g, whose only member is a."""

    def __init__(self) -> None:
        self._driver, loop = driver(), asyncio.get_running_loop()
        self._driver.run(StartGeneration("g", 0, "", (Member("g", "a", session_ms=60_000),), "consumer", "range", "a").encoded())
        self._driver.run(AssignPartitions("g", 1, ()).encoded())
        self._out: list[tuple[bytes, Callable[[Outcome], None]]] = []
        self.later: list[Callable[[], None]] = []
        timers = SimpleNamespace(create_future=loop.create_future, call_soon=loop.call_soon, time=lambda: 1)
        timers.call_at = lambda at_s, *call: SimpleNamespace(when=lambda: at_s, cancel=lambda: None)
        timers.call_later = lambda delay_s, call: self.later.append(call)
        log = SimpleNamespace(cluster_ms=0, read_barrier=lambda done: done(1), subscribe=lambda machine, listener: None)
        log.propose = lambda machine, command, answer, **more: self._out.append((command, answer))
        self.context: Any = SimpleNamespace(
            machine=machine_of(self._driver),
            log=log,
            config=SimpleNamespace(id=1),
            section=SimpleNamespace(first_rebalance_ms=0, session_ms_min=6_000, offsets_retention_minutes=1),
            registration=SimpleNamespace(is_confirmed=lambda: True),
            env=SimpleNamespace(loop=timers, clock=SimpleNamespace(monotonic=lambda: 1), entropy=SimpleNamespace(token=bytes)),
        )
        self.topics, self.groups = self.context.machine.topics, GroupCoordinator(self.context)

    def request(self, handler: Any, **message: Any) -> Any:
        connection: Any = SimpleNamespace(host="h", caller=None)
        return handler(self, Request(SimpleNamespace(**{"group_id": "g", "member_id": "a", **message}), 1, "", connection))

    async def answers(self, *requests: Any) -> list[Any]:
        """To requests that come together."""
        together = asyncio.gather(*requests)
        while not together.done():
            await asyncio.sleep(0)
            if self._out:
                command, answer = self._out.pop(0)
                assert len(command) <= COMMAND_BYTES_MAX
                answer(self._driver.run(command))
        return together.result()


@pytest.mark.parametrize("then", ["leaves", "joins", "asks"])
def test_later_group_requests_do_not_overtake_an_offset_commit(then: str) -> None:
    async def run() -> None:
        broker = Broker()
        times = {"session_timeout_ms": 60_000, "rebalance_timeout_ms": 60_000}
        wants = {"protocol_type": "consumer", "protocols": [SimpleNamespace(name="range", metadata=b"")]}
        requests = {
            "leaves": lambda: broker.request(classic_groups.leave_group, members=[]),
            "joins": lambda: broker.request(classic_groups.join_group, group_instance_id=None, reason="", **times, **wants),
            "asks": lambda: broker.request(offset_commit_fetch.offset_fetch, topics=None, require_stable=False),
        }
        code, answer = await broker.answers(broker.groups.commit(COMMIT), requests[then]())
        assert code == Code.NONE
        assert then != "asks" or answer["topics"][0]["partitions"][0]["committed_offset"] == 7

    asyncio.run(run())


def test_long_names_make_no_command_too_large() -> None:
    async def run() -> None:
        broker = Broker()
        names = ["h" * 30_000] * 50 + ["h" * COMMAND_BYTES_MAX]
        codes = await broker.answers(*[broker.groups.commit(OffsetCommit(name, COMMIT.positions)) for name in names])
        assert codes == [Code.NONE] * 50 + [Code.INVALID_COMMIT_OFFSET_SIZE]

    asyncio.run(run())


def test_a_group_without_members_is_not_kept_in_memory() -> None:
    async def run() -> None:
        broker = Broker()
        await broker.request(classic_groups.heartbeat, group_id="gone", generation_id=1, group_instance_id=None)
        (review,) = broker.later
        review()
        assert list(broker.groups.groups) == ["g"]

    asyncio.run(run())


def test_a_commit_that_waited_while_its_broker_registered_again_is_rejected() -> None:
    async def run() -> None:
        broker = Broker()
        barriers = []
        broker.context.log.read_barrier = barriers.append
        row = broker.topics.brokers.drop(1)
        broker.groups.batch_done(1)
        waiting = asyncio.create_task(broker.groups.commit(COMMIT))
        await asyncio.sleep(0)
        broker.topics.brokers.put(replace(row, epoch=row.epoch + 1))
        broker.groups.batch_done(2)
        barriers[-1](2)
        assert await broker.answers(waiting, broker.groups.commit(COMMIT)) == [Code.NOT_COORDINATOR, Code.NONE]

    asyncio.run(run())


def test_so_is_a_commit_that_waited_for_the_previous_batch() -> None:
    async def run() -> None:
        broker = Broker()
        commits = []
        for _ in range(2):
            commits.append(asyncio.create_task(broker.groups.commit(COMMIT)))
            for _ in range(5):
                await asyncio.sleep(0)
        broker.topics.brokers.put(replace(broker.topics.brokers[1], epoch=9))
        broker.groups.batch_done(2)
        assert (await broker.answers(*commits))[1] == Code.NOT_COORDINATOR

    asyncio.run(run())
