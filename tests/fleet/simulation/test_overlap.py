"""Overlapping trials in virtual time, through real agents and with visitors."""

import asyncio

import pytest

from loggos.base.addresses import split_address
from loggos.fleet.relay.addresses import targets_of
from loggos.fleet.relay.targets import Rank
from loggos.protocols.service_watch import Outcomes, Traffic, usable_addresses
from tests.fleet.simulation import faults
from tests.fleet.simulation.proxy import Proxy
from tests.fleet.simulation.runner import RETURN_500
from tests.fleet.simulation.test_trials import Service

pytestmark = pytest.mark.slow


def keys(replicas, more=""):
    return f'replicas = {replicas}, cpu = 0.01, healthy_after = "10s"{more}'


class Site(Service):
    DRAIN_TIMEOUT = "30s"  # longer than any request

    async def open(self, replicas, has_visitors=True):
        await self.first(keys(replicas))
        for proxy in self.proxies.values() if has_visitors else ():
            proxy.start()

    def running(self, version):
        processes = (each for each in self.checker.alive() if version in each.launch.command)
        return sorted(processes, key=lambda each: each.launch.task)

    def visited(self, version):
        """Return the replicas of a version to which any proxy may send requests."""
        listed = (replica for proxy in self.proxies.values() for each in proxy._listing.services for replica in each.replicas)
        return {each.task for each in listed if each.is_published} & {each.launch.task for each in self.running(version)}

    async def ending(self):
        """Return the versions that remain, and the cause of a revert."""
        await self._settle("the update")
        self._stop_proxies()
        versions = [each.launch.command[1] for each in self.checker.alive() if not each.ending]
        return versions, self.ledger.machine.workloads["web"].failure


@pytest.mark.parametrize("replicas", [2, 10])
@pytest.mark.parametrize("has_visitors", [False, True])
def test_all_replicas_take_one_trial(replicas, has_visitors):
    async def script(web):
        await web.open(replicas, has_visitors)
        await web.deploy("v2", keys(replicas))
        began_s = web.env.loop.time()
        tasks = web.ledger.machine.tasks
        await web.until(lambda: not any(tasks[each.launch.task].is_active for each in web.running("v1")), "old replicas stay")
        assert 9.9 < web.env.loop.time() - began_s < (13 if has_visitors else 11)
        assert await web.ending() == (["v2"] * replicas, "")

    Site(0).play(script)


@pytest.mark.parametrize("seed", range(3))
def test_only_one_replica_of_a_bad_release_ever_gets_requests(seed):
    async def script(web):
        await web.open(10)
        old = web.running("v1")
        await web.deploy("v2", keys(10), RETURN_500)
        visited, relayed, started = set(), set(), 0
        while web.running("v2"):
            visited |= web.visited("v2")
            relayed |= {each.task for each in targets_of(web.ledger.machine, "web") if each.rank is Rank.READY}
            started = max(started, len(web.running("v2")))
            await asyncio.sleep(0.005)
        assert (started, visited, relayed) == (10, {11}, set(range(1, 12)))
        assert (await web.ending())[0] == ["v1"] * 10
        assert web.running("v1") == old

    Site(seed).play(script)


def test_a_replica_that_is_held_back_is_tried_too():
    async def script(web):
        await web.open(3)
        await web.deploy("v2", keys(3))
        await asyncio.sleep(4)
        last = web.running("v2")[-1]
        assert last.launch.task not in web.visited("v2")
        web.sites[last.node].runner.fail(last)
        versions, cause = await web.ending()
        assert versions == ["v1"] * 3 and "task 6 crashed" in cause

    Site(0).play(script)


def test_a_replica_that_hangs_at_its_first_visitors_is_reverted_although_another_has_passed():
    async def script(web):
        await web.open(2)
        await web.deploy("v2", keys(2))
        await web.until(lambda: len(web.visited("v2")) == 2, "the second replica gets no visitors")
        web.running("v2")[-1].is_hung = True
        versions, cause = await web.ending()
        assert versions == ["v1"] * 2 and cause.startswith("task 4 ")

    Site(0).play(script)


def test_another_replica_takes_the_whole_trial_of_a_first_one_whose_machine_is_lost():
    async def script(web):
        await web.open(3)
        await web.deploy("v2", keys(3))
        await asyncio.sleep(2)
        first, second, _ = web.running("v2")
        faults.lose_host(web, web.sites[first.node], 60)
        await web.until(lambda: second.launch.task in web.visited("v2"), "no other replica gets visitors")
        await asyncio.sleep(9)
        assert not any(each.ending for each in web.running("v1"))
        await asyncio.sleep(60)
        assert await web.ending() == (["v2"] * 3, "")

    Site(0).play(script)


@pytest.mark.parametrize("more", [", surge = 1", ', env = { DATABASE_URL = "postgres://elsewhere/shop" }'])
def test_one_replica_at_a_time(more):
    async def script(web):
        await web.open(3)
        await web.deploy("v2", keys(3, more))
        while web.running("v1"):
            assert len(web.checker.alive()) <= 4
            await asyncio.sleep(0.2)
        assert await web.ending() == (["v2"] * 3, "")

    Site(0).play(script)


class Visitors(Proxy):
    """Sends `per_s` short requests a second. The version v2 fails `share` of them, although its front page works."""

    def __init__(self, home, sites, per_s, share):
        super().__init__(home, sites)
        self._starts = 100
        self._per_s = per_s
        self._share = share

    async def _send_requests(self):
        while True:
            await asyncio.sleep(self._draws.expovariate(self._per_s))
            addresses = [address for service in self._listing.services for address in usable_addresses(service.replicas)]
            if not addresses:
                continue
            address = self._draws.choice(addresses)
            host, port = split_address(address)
            if process := self._sites[host].runner.serving(port):
                has_failed = "v2" in process.launch.command and self._draws.chance(self._share)
                counts = self._traffic.get("web", Traffic()).replicas
                before = counts.get(address, Outcomes())
                after = Outcomes(before.succeeded + (not has_failed), before.failed + has_failed)
                self._traffic = {"web": Traffic(replicas={**counts, address: after}, has_queue=True)}


def is_reverted(seed, replicas, per_s, share):
    causes = []

    async def script(web):
        await web.open(replicas, has_visitors=False)
        sites = list(web.sites.values())
        for site in sites:
            web.proxies[site.node] = Visitors(site, sites, per_s / len(sites), share)
            web.proxies[site.node].start()
        await web.deploy("v2", keys(replicas))
        workloads = web.ledger.machine.workloads
        await asyncio.sleep(45)  # for two trials and an extension
        await web.until(lambda: workloads["web"].failure or workloads["web"].stable == 2, "the rollout does not end")
        causes.append(workloads["web"].failure)
        web._stop_proxies()

    Site(seed).play(script)
    return bool(causes[0])


def test_a_restart_of_one_node_lets_in_no_replica_that_is_held_back():
    async def script(web):
        await web.open(9)
        await web.deploy("v2", keys(9))
        await asyncio.sleep(1)
        faults.crash_control(web, web.sites[2], 6)
        counts = set()
        for _ in range(850):
            counts.add(len(web.visited("v2")))
            await asyncio.sleep(0.01)
        assert counts == {1}
        assert await web.ending() == (["v2"] * 9, "")

    Site(0).play(script)


@pytest.mark.parametrize("seed", [1, 7, 8])
def test_a_release_that_fails_half_of_ten_requests_a_second_is_reverted(seed):
    assert is_reverted(seed, 10, 10, 0.5)


@pytest.mark.parametrize("seed", [0, 1, 4])
def test_a_release_that_fails_every_request_of_a_quiet_site_is_reverted(seed):
    assert is_reverted(seed, 10, 0.5, 1.0)
