"""A further process of a node, from the inside: `python -m loggos.host.child DIRECTORY`, started by children.py.

It reads from its standard input what to run. A thread waits for the end of that pipe and then ends the process at once, even
where its loop hangs. An earlier life that still has its directory (paused, say, when its parent was killed) is ended first: only
the node that holds the directory above starts such processes, so nobody else can have it rightly. What it logs is in its
directory; whatever ends it is told in the last line of its output. The terminal's signals are its parent's business; SIGTERM
cancels its program.
"""

from __future__ import annotations

import asyncio
import importlib
import json
import os
import signal
import sys
import threading
import time
from pathlib import Path
from typing import Final

import psutil

from loggos.base.errors import ConfigError, LoggosError
from loggos.base.interfaces import Program
from loggos.base.limits import CHILD_LOCK_WAIT_MS
from loggos.host.children import RELEASE
from loggos.host.environment import HostEnvironment
from loggos.host.logs import EventLog, capture_logging
from loggos.host.loop import run, shorten_gc_pauses, tune_malloc

LOG: Final = "process.log"
EXIT_FAILED: Final = 1
EXIT_ORPHANED: Final = 3
_LIFELINE: Final = 0
_LOCK_POLL_S: Final = 0.01


def main(directory: str) -> int:
    """The exit code."""
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    request = json.loads(_first_line())
    threading.Thread(target=_exit_with_parent, name="lifeline", daemon=True).start()
    if request["path"] is None:
        os.environ.pop("PYTHONPATH", None)
    else:
        os.environ["PYTHONPATH"] = request["path"]
    try:
        check_release(request["release"])
        program = load(request["program"])
        shorten_gc_pauses()
        tune_malloc()
        with open(os.devnull, "w") as devnull, capture_logging(EventLog(Path(directory) / LOG, None, devnull), time.monotonic):
            return run(lambda: run_program(program, request["given"].encode("latin-1"), directory))
    except LoggosError as error:
        report_to_parent(str(error))
        return EXIT_FAILED


def _first_line() -> bytes:
    """Unbuffered: what follows is for the lifeline."""
    line = b""
    while not line.endswith(b"\n"):
        piece = os.read(_LIFELINE, 1 << 16)
        if not piece:
            os._exit(EXIT_ORPHANED)
        line += piece
    return line


def _exit_with_parent() -> None:
    while os.read(_LIFELINE, 1 << 10):
        pass
    os._exit(EXIT_ORPHANED)


def check_release(release: str) -> None:
    """ConfigError: the package was replaced under a running node."""
    if release != RELEASE:
        raise ConfigError(f"this node runs Loggos {release}, and {RELEASE} is installed now: restart the node")


def load(name: str) -> Program:
    """What "module:function" names. ConfigError: it is not there."""
    module, _, function = name.partition(":")
    try:
        program: Program = getattr(importlib.import_module(module), function)
    except (ImportError, AttributeError) as error:
        raise ConfigError(f"there is no program {name} to run: {error}: install Loggos anew") from None
    return program


async def run_program(program: Program, arguments: bytes, directory: str) -> int:
    env = open_environment(directory)
    task = env.spawner.spawn(program(env, arguments), "program")
    env.loop.add_signal_handler(signal.SIGTERM, task.cancel)
    await asyncio.wait([task])
    await env.close()
    return 0


def open_environment(directory: str) -> HostEnvironment:
    """The world of this process, once its directory is free. ConfigError: it cannot be used."""
    deadline = time.monotonic() + CHILD_LOCK_WAIT_MS / 1000
    while True:
        try:
            return HostEnvironment(directory, on_failure=fail)
        except ConfigError:
            if time.monotonic() > deadline:
                raise
        kill_previous(directory)
        time.sleep(_LOCK_POLL_S)


def kill_previous(directory: str) -> None:
    """Kill what an earlier life of this process left running on the directory. It lets go of it some time after."""
    holders = lock_holders(directory)
    for process in psutil.process_iter(["cmdline"]):
        is_child = (process.info["cmdline"] or [])[-2:] == ["loggos.host.child", directory]
        if process.pid != os.getpid() and (is_child or process.pid in holders):
            try:
                process.kill()
            except psutil.Error:
                pass  # it has ended, or is not ours to end: then the lock stays, and says so


def lock_holders(directory: str) -> list[int]:
    """Who has locked it, as far as this system tells: one that was forked (prefork.py) has no name of its own."""
    try:
        number = f":{os.stat(directory).st_ino}"
        lines = [line.split() for line in Path("/proc/locks").read_text("ascii").splitlines()]
    except OSError:
        return []
    return [int(line[4]) for line in lines if line[1] == "FLOCK" and line[5].endswith(number)]


def fail(task: str, error: BaseException) -> None:
    report_to_parent(f"{type(error).__name__}: {error}")
    os._exit(EXIT_FAILED)


def report_to_parent(text: str) -> None:
    try:
        os.write(1, text.replace("\n", " ").encode() + b"\n")
    except OSError:
        pass  # nobody listens any more


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
