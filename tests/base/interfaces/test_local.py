"""Local sockets of the Network port, on every environment."""

from __future__ import annotations

import asyncio
import os
import socket
from pathlib import Path

import pytest

from loggos.base.interfaces import Environment
from tests.base.interfaces.platforms import HostPlatform, Platform
from tests.base.interfaces.test_network import Recorder


@pytest.fixture
def path(site: Platform, tmp_path: Path) -> str:
    return str(tmp_path / "run" / "local.sock")


def test_bytes_go_both_ways(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        await env.network.listen_local(path, lambda: Recorder(echo=True))
        client = Recorder()
        _, protocol = await env.network.connect_local(path, lambda: client)
        assert protocol is client
        client.transport.write(b"x" * 300_000)
        await client.until_bytes(300_000)

    site.run(program)


@pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="a socket's path is short on this system")
def test_a_path_may_be_long(site: Platform, tmp_path: Path) -> None:
    test_bytes_go_both_ways(site, f"{tmp_path}/{'long' * 30}/local.sock")


def test_nobody_serves(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        with pytest.raises(OSError):
            await env.network.connect_local(path, Recorder)
        server = await env.network.listen_local(path, Recorder)
        server.close()
        await asyncio.sleep(0.01)
        with pytest.raises(OSError):
            await env.network.connect_local(path, Recorder)

    site.run(program)


def test_a_living_server_is_not_replaced(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        first = Recorder()
        await env.network.listen_local(path, lambda: first)
        with pytest.raises(OSError, match="is listening at"):
            await env.network.listen_local(path, Recorder)
        client = Recorder()
        await env.network.connect_local(path, lambda: client)
        client.transport.write(b"still here")
        await first.until_bytes(10)

    site.run(program)


def test_the_next_process_takes_the_place_of_a_dead_one(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        await env.network.listen_local(path, lambda: Recorder(echo=True))
        client = Recorder()
        await env.network.connect_local(path, lambda: client)
        client.transport.write(b"hello")
        await client.until_bytes(5)

    if isinstance(site, HostPlatform):  # what a process that was killed leaves behind
        os.makedirs(os.path.dirname(path))
        dead = socket.socket(socket.AF_UNIX)
        dead.bind(path)
        dead.close()
        assert os.path.exists(path)
    else:
        site.run(program)
    site.run(program)


def test_only_this_user_may_connect(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        await env.network.listen_local(path, Recorder)
        if isinstance(site, HostPlatform):
            assert os.stat(path).st_mode & 0o777 == 0o600
            assert os.stat(os.path.dirname(path)).st_mode & 0o777 == 0o700

    site.run(program)
