"""Manages the tour's child processes: commands of `loggos`, and the lock workers, which communicate over pipes.

Only processes that were started here are signalled, and only by pid. Every wait has a timeout, and `stop` always ends them all.
Each worker runs in its own Unix session, so that Ctrl-C reaches only the tour, which then stops them in order.
"""

from __future__ import annotations

import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import LoggosError
from loggos.base.limits import TOUR_STOP_DEADLINE_S, TOUR_WAIT_S
from loggos.host.processes import child_environment
from loggos.tour.lock_records import Record, decode_record

READ_BYTES: Final = 65_536


class TourError(LoggosError):
    """The tour cannot continue, because a step timed out or a process exited unexpectedly."""


def run_loggos(words: Sequence[str], hosts: str, directory: Path, codes: tuple[int, ...], launcher: Sequence[str] = ()) -> str:
    """Run a command against `hosts`, and return its output. Raises TourError unless it exits with one of `codes`."""
    command = [*launcher, sys.executable, "-m", "loggos", *words, "--cluster", hosts]
    environment = {name: value for name, value in child_environment().items() if not name.startswith("LOGGOS_")}
    try:
        done = subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, text=True, timeout=2 * TOUR_WAIT_S, check=False
        )
    except subprocess.TimeoutExpired:
        raise TourError(f"`loggos {' '.join(words)}` did not end within {2 * TOUR_WAIT_S:.0f} s") from None
    if done.returncode not in codes or not done.stdout:
        raise TourError(f"`loggos {' '.join(words)}` ended with {done.returncode}: {done.stdout[-500:]}{done.stderr[-500:]}")
    return done.stdout


@dataclass(slots=True)
class _Worker:
    number: int
    process: subprocess.Popen[bytes]
    unread: bytes = b""
    stderr: IO[bytes] | None = None
    ended: bool = field(default=False)


class WorkerProcesses:
    """The lock chapter's worker processes. `read_records` passes each event that they print to the callback `receive`."""

    def __init__(self, directory: Path, receive: Callable[[Record], None]) -> None:
        self.directory = directory
        self._receive = receive
        self._workers: dict[int, _Worker] = {}
        self._selector = selectors.DefaultSelector()

    def start(self, number: int, arguments: list[str]) -> None:
        """Start a worker with these command-line arguments."""
        log = self.log_path(number).open("wb")
        process = subprocess.Popen(
            [sys.executable, "-m", "loggos.tour.lock_worker", "--number", str(number), *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=log,
            env=child_environment(),
            start_new_session=True,
        )
        worker = self._workers[number] = _Worker(number, process, stderr=log)
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        self._selector.register(process.stdout, selectors.EVENT_READ, worker)

    def log_path(self, number: int) -> Path:
        """Return the path of a worker's log."""
        return self.directory / f"worker{number}.log"

    def numbers(self) -> list[int]:
        """Return the numbers that identify the worker subprocesses that the tour has started."""
        return list(self._workers)

    def pid(self, number: int) -> int:
        """Return a worker's process id."""
        return self._workers[number].process.pid

    def send_command(self, number: int, line: str) -> None:
        """Write a command to a worker's stdin."""
        pipe = self._workers[number].process.stdin
        assert pipe is not None
        try:
            pipe.write(line.encode() + b"\n")
            pipe.flush()
        except BrokenPipeError:
            pass  # The worker has exited. `check` reports that if it failed.

    def read_records(self, timeout_s: float) -> None:
        """Wait up to `timeout_s` for output from the workers, and pass each event in it to the `receive` callback."""
        for key, _ in self._selector.select(timeout_s):
            worker: _Worker = key.data
            data = os.read(key.fd, READ_BYTES)
            if not data:
                self._selector.unregister(key.fileobj)
                worker.ended = True
                continue
            *lines, worker.unread = (worker.unread + data).split(b"\n")
            for line in lines:
                self._receive(decode_record(line))

    def check(self) -> None:
        """Raise TourError if a worker has exited with an error."""
        for worker in self._workers.values():
            if worker.process.poll() not in (None, 0):
                last = self.log_path(worker.number).read_text("utf-8", "replace").splitlines()[-1:]
                raise TourError(f"worker {worker.number} ended with {worker.process.returncode}: {' '.join(last)}")

    def all_ended(self) -> bool:
        """Return whether every worker has exited and all its output was read."""
        return all(worker.ended and worker.process.poll() is not None for worker in self._workers.values())

    def pause(self, number: int) -> None:
        """Pause a worker with SIGSTOP."""
        self._workers[number].process.send_signal(signal.SIGSTOP)

    def resume(self, number: int) -> None:
        """Resume a paused worker."""
        self._workers[number].process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Kill the workers that are still running, and close their pipes. They hold nothing that needs a clean shutdown."""
        for worker in self._workers.values():
            if worker.process.poll() is None:
                worker.process.kill()
        deadline = time.monotonic() + TOUR_STOP_DEADLINE_S
        for worker in self._workers.values():
            worker.process.wait(max(0.1, deadline - time.monotonic()))
            for pipe in (worker.process.stdin, worker.process.stdout, worker.stderr):
                if pipe is not None:
                    close_quietly(pipe)
        self._selector.close()


def close_quietly(pipe: IO[bytes]) -> None:
    """Close a pipe whose reader may have exited."""
    try:
        pipe.close()
    except BrokenPipeError:
        pass  # The worker exited before it read a buffered command.
