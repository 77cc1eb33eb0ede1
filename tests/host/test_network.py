"""What only real sockets have."""

from __future__ import annotations

import asyncio
import socket
import sys
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from loggos.host.environment import HostEnvironment
from loggos.host.loop import run as run_loop
from loggos.host.network import PEER_USER_TIMEOUT_MS, HostNetwork, set_keepalive

BURST = 200


class Refused(asyncio.Protocol):
    """Closed as soon as it is made, as a listener does it that has no room."""

    here = most = ended = 0

    def __init__(self) -> None:
        Refused.here += 1
        Refused.most = max(Refused.most, Refused.here)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).abort()

    def connection_lost(self, error: Exception | None) -> None:
        Refused.here -= 1
        Refused.ended += 1


@pytest.mark.parametrize("uvloop", [False, True])
def test_a_burst_of_refused_connections_takes_few_descriptors(uvloop: bool, tmp_path: Path) -> None:
    """All of them wait when the loop turns; those refused are closed before the next ones are taken."""

    async def main() -> None:
        env = HostEnvironment(tmp_path)
        Refused.most = Refused.ended = 0
        server = await env.network.listen("127.0.0.1", 0, Refused)
        clients = [socket.create_connection(("127.0.0.1", server.port), 10.0) for _ in range(BURST)]
        async with asyncio.timeout(60):
            while Refused.ended < BURST:  # noqa: ASYNC110
                await asyncio.sleep(0)
        assert 0 < Refused.most <= 40
        for client in clients:
            client.close()
        server.close()
        await env.close()

    run_loop(main, prefer_uvloop=uvloop)


@pytest.mark.parametrize("uvloop", [False, True])
def test_a_name_is_resolved_to_addresses(uvloop: bool, tmp_path: Path) -> None:
    async def main() -> None:
        env = HostEnvironment(tmp_path)
        for address in ("127.0.0.1", "::1", "fe80::1%3"):
            assert list(await env.network.resolve(address)) == [address]
        assert {"127.0.0.1", "::1"} & set(await env.network.resolve("localhost"))
        await env.close()

    run_loop(main, prefer_uvloop=uvloop)


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="the platform does not have it")
@pytest.mark.parametrize("uvloop", [False, True])
def test_a_dialled_connection_gives_up_a_silent_machine_in_seconds(uvloop: bool, tmp_path: Path) -> None:
    async def main() -> None:
        env = HostEnvironment(tmp_path)
        server = await env.network.listen("127.0.0.1", 0, asyncio.Protocol)
        transport, _ = await env.network.connect("127.0.0.1", server.port, asyncio.Protocol)
        connection = transport.get_extra_info("socket")
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == PEER_USER_TIMEOUT_MS
        assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        transport.abort()
        server.close()
        await env.close()

    run_loop(main, prefer_uvloop=uvloop)


@pytest.mark.parametrize("uvloop", [False, True])
def test_a_connection_may_be_closed_before_it_is_returned(uvloop):
    class Closing(asyncio.Protocol):
        def connection_made(self, transport):
            set_keepalive(transport, is_on=True)  # uvloop then keeps a socket object beyond the close
            transport.close()
            asyncio.get_running_loop().call_soon(transport.abort)

    async def main():
        network = HostNetwork(asyncio.get_running_loop())
        server = await network.listen("127.0.0.1", 0, asyncio.Protocol)
        transport, _ = await network.connect("127.0.0.1", server.port, Closing)
        await asyncio.sleep(0)
        set_keepalive(transport, is_on=False)
        assert transport.is_closing()
        server.close()

    run_loop(main, prefer_uvloop=uvloop)


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize("prefer_uvloop", [True, False])
def test_a_socket_with_a_long_path_opens_while_another_thread_opens_files(tmp_path, prefer_uvloop):
    """The socket is bound through a directory's descriptor, whose number the next file gets."""
    path = str(tmp_path / ("long" * 30) / "log.sock")

    async def main():
        loop = asyncio.get_running_loop()

        def open_a_file_first(*arguments, **options):
            files.enter_context((tmp_path / "journal").open("w"))
            return loop.create_unix_server(*arguments, **options)

        busy_loop = SimpleNamespace(create_unix_server=open_a_file_first, create_unix_connection=loop.create_unix_connection)
        network = HostNetwork(busy_loop)
        server = await network.listen_local(path, asyncio.Protocol)
        transport, _ = await network.connect_local(path, asyncio.Protocol)
        assert not transport.is_closing()
        transport.close()
        server.close()

    with ExitStack() as files:
        run_loop(main, prefer_uvloop)
