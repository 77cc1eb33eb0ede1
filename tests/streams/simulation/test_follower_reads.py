"""Consumers that name their rack fetch from the follower in it (KIP-392). Node N is in the rack "rN", and node 1 leads."""

import asyncio
from dataclasses import dataclass

import pytest

from loggos.node.registrations.state_machine import Location
from loggos.protocols.kafka.errors import Code
from loggos.streams.kafka.replica_selector import closeness_to
from loggos.streams.replicas.partition import ACKS_ALL
from loggos.streams.replicas.read_leases import READ_LEASE_S, RENEWAL_S
from tests.scale import SCALE
from tests.sim.services.verdicts import complaints
from tests.streams.simulation.aio import AioRun
from tests.streams.simulation.client import Client, batch, records_of
from tests.streams.simulation.copying import CopyRun
from tests.streams.simulation.test_replication import Scene


class Reads(Scene):
    async def fetch(self, node, offset, rack="r2", wait_ms=0, epoch=-1):
        client = Client(self.brokers[1].context.env, {node: self.cluster.hosts[node - 1].address})
        wanted = {"partition": 0, "fetch_offset": offset, "partition_max_bytes": 1 << 20, "current_leader_epoch": epoch}
        message = {"rack_id": rack, "max_wait_ms": wait_ms, "min_bytes": 1, "topics": [{"topic": "t", "partitions": [wanted]}]}
        return (await client.request(node, "Fetch", message)).responses[0].partitions[0]

    async def values(self, node, offset, **options):
        answer = await self.fetch(node, offset, **options)
        assert (answer.error_code, answer.preferred_read_replica) == (Code.NONE, -1)
        return [record.value for record in records_of(answer.records or memoryview(b""))]

    def cut_off(self, node):
        self.env.network.isolate(self.cluster.hosts[node - 1].name)

    def append(self, value):
        self.replica(1).produce(memoryview(batch([value], self.env.clock.wall_ms())), ACKS_ALL, lambda result: None)

    async def redirect(self):
        assert (await self.fetch(2, 0)).error_code == Code.NOT_LEADER_OR_FOLLOWER
        self.append(b"a")
        await asyncio.sleep(0.2)
        assert await self.values(1, 0) == [b"a"], "the leader serves until the follower has confirmed its lease"
        await asyncio.sleep(0.2)
        answer = await self.fetch(1, 0, wait_ms=60_000)
        assert answer.preferred_read_replica == 2 and not answer.records


@pytest.mark.slow
def test_a_follower_serves_a_record_as_soon_as_it_is_committed_and_no_sooner():
    async def scenario():
        await scene.redirect()
        for rack in ("", "r1", "unknown"):
            assert await scene.values(1, 0, rack=rack) == [b"a"]
        await asyncio.sleep(5 * READ_LEASE_S)
        for offset in (1, 2, 3):
            scene.append(b"b")
            assert await scene.values(2, offset, wait_ms=150) == [b"b"]
        scene.cut_off(3)
        scene.append(b"c")
        assert await scene.values(2, 4, wait_ms=200) == []
        assert scene.replica(2).log.end == 5
        assert await scene.values(2, 5) == []

    scene = Reads()
    scene.play(scenario)


@pytest.mark.slow
def test_a_follower_redirects_fetches_that_it_cannot_serve_to_the_leader():
    async def scenario():
        await scene.redirect()
        assert (await scene.fetch(2, 9)).error_code == Code.NOT_LEADER_OR_FOLLOWER
        assert (await scene.fetch(1, 9)).error_code == Code.OFFSET_OUT_OF_RANGE
        assert (await scene.fetch(2, 0, epoch=9)).error_code == Code.NOT_LEADER_OR_FOLLOWER
        scene.replica(2).log.delete_before(1)  # its retention is ahead of the leader's
        assert (await scene.fetch(2, 0)).error_code == Code.NOT_LEADER_OR_FOLLOWER
        await asyncio.sleep(2 * RENEWAL_S)
        assert await scene.values(1, 0) == [b"a"]
        assert (await scene.fetch(1, 1)).preferred_read_replica == 2
        scene.cut_off(2)
        await asyncio.sleep(READ_LEASE_S)
        assert await scene.values(1, 1) == []

    scene = Reads()
    scene.play(scenario)


@pytest.mark.slow
def test_a_follower_that_is_cut_off_stops_serving():
    async def afterwards():
        assert scene.replica(2).serves_as_follower(0)
        scene.cut_off(2)
        await asyncio.sleep(READ_LEASE_S + 0.5)
        assert not scene.replica(2).serves_as_follower(0)

    scene = Reads()
    scene.play(scene.redirect, afterwards)


@pytest.mark.parametrize(
    ("name", "expected"),
    [("eu/a", [2, 1, 0]), ("b", [1, 2, 0]), ("us", [0, 0, 1]), ("r2", [1, 3, 0]), ("a", []), ("r1", []), ("/", []), ("c", [])],
)
def test_a_rack_is_any_unambiguous_name_of_a_place(name, expected):
    places = {1: Location("r1", "a", "eu"), 2: Location("r2", "b", "eu"), 3: Location("r1", "a", "us")}
    assert list(closeness_to(name, places).values()) == expected


@dataclass
class NearRun(AioRun):
    RACK = "r3"


@dataclass
class NearCopyRun(CopyRun):
    """Its consumers read only committed transactions."""

    RACK = "r3"


@pytest.mark.slow
def test_transactions_that_are_read_from_followers_under_faults_are_whole():
    assert complaints(NearCopyRun, [3]) == []


@pytest.mark.full
@pytest.mark.parametrize("kind", [NearRun, NearCopyRun])
@pytest.mark.parametrize("seed", range(3 * SCALE))
def test_many_seeds(kind, seed):
    assert complaints(kind, [seed]) == []
