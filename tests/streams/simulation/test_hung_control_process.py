"""A broker whose control process hangs cannot learn from the log that it was fenced, and must not keep its clients waiting."""

from __future__ import annotations

import asyncio

import pytest

from loggos.node.registrations.registration import REGISTRATION_LEASE_MS
from loggos.protocols.kafka.errors import Code
from tests.streams.simulation.client import PORT, Client, Connection, batch, request_frame
from tests.streams.simulation.test_replication import Scene, until

pytestmark = pytest.mark.slow
FAILOVER_S = 2 * REGISTRATION_LEASE_MS // 1000


def produce():
    partition = {"index": 0, "records": batch([b"value"], 0)}
    return {"acks": -1, "timeout_ms": 60_000, "topic_data": [{"name": "t", "partition_data": [partition]}]}


def play(steps):
    """Run `steps(scene, env, client)` on a host outside the cluster."""
    scene = Scene()

    async def as_client():
        nodes = {number: host.address for number, host in enumerate(scene.cluster.hosts, 1)}
        task = scene.env.host("client").start(lambda env: steps(scene, env, Client(env, nodes)))
        await until(task.done, 200)

    scene.play(lambda: asyncio.sleep(0), as_client)


@pytest.mark.parametrize("node", [1, 3], ids=["the leader", "a broker that leads nothing"])
def test_a_fenced_broker_sends_its_clients_away_until_it_has_caught_up(node):
    async def steps(scene, env, client):
        host = scene.cluster.hosts[node - 1]
        transport, connection = await env.network.connect(host.address, PORT, Connection)
        await connection.request("Metadata", {"topics": []})
        host.pause()
        await until(lambda: node not in scene.brokers[2].topics.brokers, FAILOVER_S)
        transport.write(request_frame("Produce", produce()))
        await until(transport.is_closing, 2)
        with pytest.raises(ConnectionError):
            await client.leaders(node, "t")
        host.resume()
        await asyncio.sleep(FAILOVER_S)
        assert await client.leaders(node, "t") == await client.leaders(2, "t")
        assert scene.in_sync() == [1, 2, 3]

    play(steps)


def test_brokers_continue_while_no_quorum_can_fence_them():
    async def steps(scene, env, client):
        for host in scene.cluster.hosts[:2]:
            host.pause()
        await asyncio.sleep(3 * FAILOVER_S)
        assert await client.leaders(1, "t") == {0: (1, 1)}
        response = await client.request(1, "Produce", produce())
        assert response.responses[0].partition_responses[0].error_code == Code.NONE

    play(steps)
