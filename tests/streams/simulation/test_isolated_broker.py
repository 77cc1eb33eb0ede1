"""A broker that is cut off from the other nodes, but not from its clients, must not keep them with its outdated metadata."""

from __future__ import annotations

import asyncio

import pytest

from tests.streams.simulation.client import PORT, Connection, request_frame
from tests.streams.simulation.test_hung_control_process import FAILOVER_S, play, produce
from tests.streams.simulation.test_replication import until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("node", [1, 3], ids=["the leader", "a broker that leads nothing"])
def test_an_isolated_broker_sends_its_clients_away_until_it_is_back(node):
    async def steps(scene, env, client):
        network = scene.env.network
        host = scene.cluster.hosts[node - 1]
        transport, connection = await env.network.connect(host.address, PORT, Connection)
        await connection.request("Metadata", {"topics": []})
        inside = [name for name in network.hosts() if name.partition("/")[0] == host.name]
        network.partition([inside, [name for name in network.hosts() if name not in (*inside, "client")]])
        if node == 1:
            transport.write(request_frame("Produce", produce()))
        await until(transport.is_closing, FAILOVER_S)
        with pytest.raises(ConnectionError):
            await client.leaders(node, "t")
        network.heal()
        await asyncio.sleep(FAILOVER_S)
        assert await client.leaders(node, "t") == await client.leaders(2, "t")

    play(steps)


def test_a_broker_keeps_its_clients_while_the_other_nodes_are_stopped():
    async def steps(scene, env, client):
        for host in scene.cluster.hosts[1:]:
            host.crash()
        await asyncio.sleep(2 * FAILOVER_S)
        assert await client.leaders(1, "t") == {0: (1, 1)}

    play(steps)
