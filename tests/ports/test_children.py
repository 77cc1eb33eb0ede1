"""Further processes of a node, on every world. What they run stands here, at the top of the module."""

from __future__ import annotations

import asyncio

import pytest

from loggos.base.interfaces import ChildProcess, Environment
from tests.ports.test_network import Recorder
from tests.ports.worlds import Site

pytestmark = pytest.mark.process


async def leaves_a_file(world: Environment, given: bytes) -> None:
    file = await world.disk.open("said", create=True)
    await file.write_sync(0, [given])


async def raises(world: Environment, given: bytes) -> None:
    raise ValueError(given.decode())


async def stays(world: Environment, given: bytes) -> None:
    """Says that it is there, and when it is asked to end."""
    client = Recorder()
    await world.network.connect_local(given.decode(), lambda: client)
    client.transport.write(b"here")
    try:
        await asyncio.Event().wait()
    finally:
        client.transport.write(b", and gone")
        client.transport.close()


async def until_said(heard: Recorder, said: bytes) -> None:
    await heard.until_bytes(len(said))
    assert bytes(heard.received) == said


@pytest.fixture
def path(tmp_path: object) -> str:
    return f"{tmp_path}/local.sock"


async def start_staying(world: Environment, path: str) -> tuple[ChildProcess, Recorder]:
    """The child, and what it says."""
    heard = Recorder()
    server = await world.network.listen_local(path, lambda: heard)
    child = await world.children.start(stays, path.encode(), "a")
    await until_said(heard, b"here")
    server.close()
    return child, heard


def test_a_child_runs_its_program_on_a_directory_of_its_own(site: Site) -> None:
    async def program(world: Environment) -> None:
        child = await world.children.start(leaves_a_file, b"\x00\xffdone", "parts/a")
        assert "exit code 0" in await child.wait() or "came to its end" in await child.wait()
        assert await (await world.disk.open("parts/a/said")).read(0, 100) == b"\x00\xffdone"

    site.run(program)


def test_what_ended_a_child_is_told(site: Site) -> None:
    async def program(world: Environment) -> None:
        child = await world.children.start(raises, b"as planned", "a")
        assert "ValueError: as planned" in await child.wait()

    site.run(program)


def test_a_child_that_is_stopped_puts_its_things_in_order(site: Site, path: str) -> None:
    async def program(world: Environment) -> None:
        child, heard = await start_staying(world, path)
        child.stop()
        await child.wait()
        await until_said(heard, b"here, and gone")

    site.run(program)


def test_a_child_that_is_killed_does_not(site: Site, path: str) -> None:
    async def program(world: Environment) -> None:
        child, heard = await start_staying(world, path)
        child.kill()
        assert "killed" in await child.wait()
        await heard.until("lost")
        assert bytes(heard.received) == b"here"
        child.kill()

    site.run(program)


def test_a_new_life_ends_the_one_before_on_the_same_directory(site: Site, path: str) -> None:
    async def program(world: Environment) -> None:
        former, _ = await start_staying(world, path)
        child = await world.children.start(leaves_a_file, b"x", "a")
        assert "killed" in await former.wait()
        assert "killed" not in await child.wait()
        assert await world.disk.list("a") == ["said"]

    site.run(program)
