"""A child process's end of the log socket, when the control process sends invalid frames, does not read, or is at its limit."""

from __future__ import annotations

import asyncio
from typing import cast

import msgspec
import pytest

from loggos.base.ids import NodeId
from loggos.base.limits import REMOTE_CREDIT_BYTES, REMOTE_QUEUE_BYTES_MAX
from loggos.node.remote.codec import PROTOCOL, RemoteFrameType, Welcome
from loggos.node.remote.server import REMOTE_CONNECTIONS_MAX
from tests.node.kit import ECHO, LEDGER, MemberCluster, connect, in_simulation
from tests.node.test_remote import connection_of, one_node, said
from tests.waiting import until


def welcome(node: int) -> bytes:
    return said(RemoteFrameType.WELCOME, msgspec.json.encode(Welcome(PROTOCOL, 1, node, REMOTE_CREDIT_BYTES)))


class Scripted(asyncio.Protocol):
    """A control process that sends `data` on each connection."""

    def __init__(self, data: bytes) -> None:
        self._data = data

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).write(self._data)


INVALID = {
    "unexpected OPEN frame": welcome(1) + said(RemoteFrameType.OPEN),
    "sent END before WELCOME": said(RemoteFrameType.END),
    "belongs to node 2, but this process to node 1": welcome(2),
    "does not subscribe to": welcome(1) + said(RemoteFrameType.CHUNK, bytes((ECHO,))),
}


@pytest.mark.parametrize("why", INVALID)
def test_an_invalid_frame_is_logged_and_the_process_connects_again(why: str) -> None:
    async def scenario(cluster: MemberCluster) -> None:
        cluster.start()
        node = await cluster.until_led()
        assert node.env is not None
        network = node.env.network
        await cluster.site.on(1, lambda: network.listen_local(cluster.site.socket(1), lambda: Scripted(INVALID[why])))
        connecting = asyncio.ensure_future(connect(node))
        await until(lambda: len(node.logged("log connection aborted")) >= 2, 1)
        assert all(why in fields["why"] for fields in node.logged("log connection aborted"))
        assert not connecting.done() and not node.fatal
        connecting.cancel()

    in_simulation(scenario, voters=1)


def test_a_process_reconnects_once_too_much_of_its_output_is_unread() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        await one_node(cluster)
        node = cluster.nodes[1]
        log, _, watcher = await connect(node)
        connection_of(node.server)._transport.pause_reading()
        message = bytes(1 << 20)

        def send(count: int) -> None:
            for _ in range(count):
                log.send_to_peer(NodeId(1), LEDGER, message)

        await cluster.site.on(1, lambda: send(REMOTE_QUEUE_BYTES_MAX // len(message) - 1))
        await asyncio.sleep(1)
        assert len(watcher.of("restored")) == 1
        await cluster.site.on(1, lambda: send(4))
        await until(lambda: len(watcher.of("restored")) == 2, 1)

    in_simulation(scenario, voters=1)


def test_a_process_over_the_connection_limit_waits_until_another_has_left() -> None:
    async def scenario(cluster: MemberCluster) -> None:
        await one_node(cluster)
        node = cluster.nodes[1]
        logs = [(await connect(node))[0] for _ in range(REMOTE_CONNECTIONS_MAX)]
        connecting = asyncio.ensure_future(connect(node))
        await asyncio.sleep(0.2)
        assert not connecting.done() and node.logged("subscriber rejected")[0]["why"] == "too many connections"
        await cluster.site.on(1, logs[0].stop)
        await asyncio.wait_for(connecting, 1)

    in_simulation(scenario, voters=1)
