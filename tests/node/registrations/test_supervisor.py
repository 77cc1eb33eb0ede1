"""The life of a further process: started again ever later, with the reason told, until one has run for long."""

from __future__ import annotations

import asyncio
from typing import Any

from loggos.base.interfaces import Environment
from loggos.base.limits import PROCESS_RESTART_MS_MAX, PROCESS_RESTART_MS_MIN, PROCESS_STEADY_MS
from loggos.node.registrations.supervisor import ProcessSupervisor
from loggos.sim.environment.hosts import SimEnvironment
from tests.node.kit import until


class Ends:
    """In the place of the judge."""

    def __init__(self) -> None:
        self.ended_lives: list[int] = []

    def is_fenced(self, kind: str, life: int) -> bool:
        return False

    def process_exited(self, kind: str, life: int) -> None:
        self.ended_lives.append(life)


async def lives_as_told(world: Environment, given: bytes) -> None:
    await asyncio.sleep(float(given))


def test_a_process_that_ends_is_started_again_later_each_time_until_one_has_run_for_long() -> None:
    logged: list[dict[str, Any]] = []
    judge = Ends()
    lives_s = ["0"] * 12 + [str(PROCESS_STEADY_MS / 1000), "0", "1000"]
    given: list[int] = []

    def tell(life: int) -> bytes:
        given.append(life)
        return lives_s[len(given) - 1].encode()

    async def node(world: Environment) -> None:
        crash_looping: list[bool] = []  # at each start

        def start(life: int) -> bytes:
            crash_looping.append(supervisor.is_crash_looping)
            return tell(life)

        log = lambda event, **fields: logged.append({"event": event, **fields})
        supervisor = ProcessSupervisor(world, judge, "data", lives_as_told, start, log)  # type: ignore[arg-type]
        running = world.spawner.spawn(supervisor.run(), "supervisor")
        await until(lambda: len(given) == len(lives_s), 1_000)
        status = supervisor.status()
        assert status == {"runs": True, "starts": len(lives_s), "why": "its program came to its end"}
        assert crash_looping == [False] * 3 + [True] * 10 + [False] * 2
        await asyncio.sleep(PROCESS_STEADY_MS / 1000 + 1)
        assert supervisor.status()["why"] == ""
        await supervisor.stop(1.0)
        await running
        assert supervisor.status() == {**status, "runs": False, "why": "stopped"}, "it was asked, and not killed"
        done.set()

    async def scenario() -> None:
        world.host("one").start(node)
        await done.wait()

    with SimEnvironment(1) as world:
        done = asyncio.Event()
        world.run(scenario(), limit_s=1_000)
        assert not world.failures
    delays = [line["again_ms"] for line in logged]
    doubled = [min(PROCESS_RESTART_MS_MIN * 2**n, PROCESS_RESTART_MS_MAX) for n in range(12)]
    assert delays == [*doubled, PROCESS_RESTART_MS_MIN, 2 * PROCESS_RESTART_MS_MIN]
    assert {(line["event"], line["why"]) for line in logged} == {("process ended", "its program came to its end")}
    assert judge.ended_lives == given and len(dict.fromkeys(given)) == len(given)
