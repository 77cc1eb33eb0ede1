"""Both ends of a benchmark's worker: a subprocess that generates load or relays traffic.

The first line on a worker's stdin is its settings as JSON. It prints one JSON event per line, and ends when stdin closes.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from loggos.base.limits import BENCH_REPLY_DEADLINE_S
from loggos.bench.wire import WireError
from loggos.host.processes import child_environment

Emit = Callable[[dict[str, Any]], None]


class LoadError(Exception):
    """A load generator run failed because of a wrong reply, a lost connection or a timeout. Its results must not be used."""


class Worker:
    """Runs a module as a subprocess, with the settings `spec`. It is also looked for in `directory`."""

    def __init__(self, module: str, spec: object, directory: Path | None = None) -> None:
        command = [sys.executable, "-m", module]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, cwd=directory, env=child_environment())
        assert self.process.stdin is not None and self.process.stdout is not None
        self._stdin = self.process.stdin
        self.stdout = self.process.stdout
        self.send(spec)

    def send(self, value: object) -> None:
        """Send a value as one line of JSON."""
        self._stdin.write(msgspec.json.encode(value) + b"\n")
        self._stdin.flush()

    def receive(self) -> dict[str, Any]:
        """Wait for the next event. It is empty if the worker has exited."""
        return dict(json.loads(self.stdout.readline() or "{}"))

    def stop(self, timeout_s: float | None = BENCH_REPLY_DEADLINE_S) -> None:
        """Close the worker's stdin, and kill it unless it exits within the timeout."""
        self._stdin.close()
        try:
            self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()

    def finish(self, timeout_s: float | None = BENCH_REPLY_DEADLINE_S) -> dict[str, Any]:
        """Stop the worker, and return the event that it printed on stopping."""
        with self.stdout:
            self.stop(timeout_s)
            return self.receive()


def read_spec[Spec](kind: type[Spec]) -> Spec:
    """Return this worker's settings."""
    return msgspec.json.decode(sys.stdin.buffer.readline(), type=kind)


def print_event(event: dict[str, Any]) -> None:
    """Write an event to stdout as one line of JSON."""
    print(json.dumps(event), flush=True)


def serve[Spec](kind: type[Spec], work: Callable[[Spec, Emit, asyncio.Event], Awaitable[None]]) -> None:
    """Run `work(spec, emit, closed)` in this worker. `closed` is set when stdin closes. An error becomes the event "failed"."""

    async def run(spec: Spec) -> None:
        closed = asyncio.Event()
        loop = asyncio.get_running_loop()
        loop.add_reader(sys.stdin.fileno(), lambda: None if os.read(sys.stdin.fileno(), 4096) else closed.set())
        await work(spec, print_event, closed)

    try:
        uvloop.run(run(read_spec(kind)))
    except* (LoadError, WireError, OSError) as errors:
        first = errors.exceptions[0]
        print_event({"event": "failed", "why": str(first) or type(first).__name__})
