"""Trials and liveness checks in virtual time, from the text of a fleet file through real agents."""

import asyncio
from math import inf
from pathlib import Path

import pytest

from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.rules.trials import Sample, lone_failure
from loggos.fleet.state.commands import Apply
from tests.fleet.simulation.run import Run
from tests.fleet.simulation.runner import RETURN_500, SERVE

pytestmark = pytest.mark.slow


class Service(Run):
    """One replica, without visitors."""

    DRAIN_TIMEOUT = "1s"

    def play(self, script):
        self._script = script
        assert self.execute().violations == [], "\n".join(self.story)

    async def _play(self):
        self.begin()
        await self._settle("starting")
        self._stop_proxies()
        await self._script(self)

    async def deploy(self, version, keys, program=SERVE):
        """Apply a revision, and return its process once that is ready."""
        common = f'command = ["{program}", "{version}"], memory = "16MiB", route = "a.test", ready = "/health"'
        text = f'service.web = {{ {common}, drain_timeout = "{self.DRAIN_TIMEOUT}", stop_timeout = "1s", {keys} }}'
        await self.user.propose(Apply(parse_fleet_file(text, Path("fleet.toml")).specs))

        def ready():
            tasks = self.ledger.machine.tasks
            return [each for each in self.checker.alive() if version in each.launch.command and tasks[each.launch.task].is_ready]

        await self.until(ready, f"{version} is not ready")
        return ready()[0]

    async def first(self, keys="replicas = 1"):
        process = await self.deploy("v1", keys)
        await self._settle("the first revision")
        return process

    async def outcome(self):
        """Return the version that remains, and the cause of a revert."""
        await self._settle("the update")
        (process,) = self.checker.alive()
        return process.launch.command[1], self.ledger.machine.workloads["web"].failure


@pytest.mark.parametrize(("value", "seconds"), [("0", 0), ('"20s"', 20)])
def test_the_old_replica_stays_for_healthy_after(value, seconds):
    async def script(web):
        old = await web.first()
        await web.deploy("v2", f"healthy_after = {value}")
        began_s = web.env.loop.time()
        await web.until(lambda: old.ending, "the old replica is not stopped")
        assert seconds <= web.env.loop.time() - began_s < seconds + 6

    Service(0).play(script)


@pytest.mark.parametrize(("keys", "is_replaced"), [('live = "/health"', True), ("replicas = 1", False)])
def test_only_a_liveness_check_replaces_a_hung_replica(keys, is_replaced):
    async def script(web):
        hung = await web.first(keys)
        await asyncio.sleep(2)
        hung.listens_s = inf
        await asyncio.sleep(15)
        (process,) = web.checker.alive()
        assert (process is not hung) == is_replaced

    Service(0).play(script)


@pytest.mark.parametrize(("hangs_s", "remains"), [(40, "v2"), (inf, "v1")])
def test_a_trial_waits_to_see_whether_a_silent_replica_with_visitors_is_busy_or_hung(hangs_s, remains):
    async def script(web):
        await web.first("singleton = true")
        for proxy in web.proxies.values():
            proxy.start()
        new = await web.deploy("v2", 'singleton = true, healthy_after = "10s", live = "/health"')
        await asyncio.sleep(2)
        new.is_hung = True
        await asyncio.sleep(10)
        web._stop_proxies()
        await asyncio.sleep(30)
        task = web.ledger.machine.tasks[new.launch.task]
        assert task.is_ready and task.is_on_trial
        await asyncio.sleep(min(hangs_s - 40, 30))
        new.is_hung = False
        version, cause = await web.outcome()
        assert version == remains and ("has passed no check for 60 s" in cause) == (remains == "v1")

    Service(0).play(script)


@pytest.mark.parametrize(
    ("is_overloaded", "stalls_s", "remains"),
    [(True, [20], "v2"), (False, [20], "v1"), (True, [90], "v1"), (True, [20, 20], "v1")],
)
def test_a_replica_that_joins_an_overload_may_stall_once(is_overloaded, stalls_s, remains):
    async def script(web):
        await web.first()
        for proxy in web.proxies.values():
            proxy.is_overloaded = is_overloaded
            proxy.start()
        new = await web.deploy("v2", 'healthy_after = "10s"')
        for stall_s in stalls_s:
            new.is_hung = True
            await asyncio.sleep(stall_s)
            new.is_hung = False
            await asyncio.sleep(2)
        web._stop_proxies()
        version, cause = await web.outcome()
        assert version == remains and ("did not answer" in cause) == (remains == "v1")

    Service(0).play(script)


@pytest.mark.parametrize(
    ("lapses", "expected"), [(1, ("v2", "")), (3, ("v1", "task 2 did not stay ready for 10 s: GET /health returned 503"))]
)
def test_a_replica_that_keeps_becoming_unready_is_reverted(lapses, expected):
    async def script(web):
        await web.first()
        new = await web.deploy("v2", 'healthy_after = "10s", start_timeout = "10s"')
        for _ in range(lapses):
            new.is_unready = True
            await asyncio.sleep(5)
            new.is_unready = False
            await asyncio.sleep(5)
        assert await web.outcome() == expected

    Service(0).play(script)


@pytest.mark.parametrize(
    ("old_too", "expected"), [(True, ("v2", "")), (False, ("v1", "task 2 had a process killed at its memory limit of 16 MiB"))]
)
def test_a_process_killed_for_memory_reverts_unless_an_old_replica_lost_one_too(old_too, expected):
    async def script(web):
        old = await web.first()
        if old_too:
            web.sites[old.node].runner.kill_worker(old)
        new = await web.deploy("v2", 'healthy_after = "5s"')
        web.sites[new.node].runner.kill_worker(new)
        assert await web.outcome() == expected

    Service(0).play(script)


@pytest.mark.parametrize(("program", "remains"), [(SERVE, "v2"), (RETURN_500, "v1")])
def test_without_an_old_replica_a_front_page_that_returns_500_reverts(program, remains):
    async def script(web):
        old = await web.first("singleton = true")
        await web.deploy("v2", 'singleton = true, healthy_after = "5s"', program)
        assert not old.is_alive
        version, cause = await web.outcome()
        assert version == remains
        assert cause.endswith("times in a row: GET / returned 500") == (program == RETURN_500)

    Service(0).play(script)


@pytest.mark.parametrize(("succeeded", "failed", "reverts"), [(9, 10, True), (0, 9, False), (10, 10, False)])
def test_without_an_old_replica_ten_failed_requests_revert_if_they_are_the_majority(succeeded, failed, reverts):
    assert bool(lone_failure(Sample(succeeded, failed))) == reverts
