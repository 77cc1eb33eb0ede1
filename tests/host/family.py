"""A process with two children, one of which hangs: `python -m tests.host.family DIRECTORY`. They write their numbers there."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from pathlib import Path

from loggos.base.interfaces import Environment
from loggos.host.environment import HostEnvironment
from loggos.host.loop import run


def write_pid(path: bytes) -> None:
    Path(path.decode()).write_text(str(os.getpid()))


def hang() -> None:
    time.sleep(1000)


async def hangs(env: Environment, given: bytes) -> None:
    """Its loop never turns again."""
    write_pid(given)
    hang()


async def waits(env: Environment, given: bytes) -> None:
    write_pid(given)
    await asyncio.Event().wait()


async def parent(directory: Path) -> None:
    env = HostEnvironment(directory / "data")
    for name, program in (("a", hangs), ("b", waits)):
        await env.children.start(program, str(directory / name).encode(), name)
    await asyncio.Event().wait()


if __name__ == "__main__":
    from tests.host import family  # programs are found by the name of their module

    run(lambda: family.parent(Path(sys.argv[1])))
