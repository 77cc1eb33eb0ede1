"""Manages the tour's processes: three nodes that each run `loggos node --config FILE`, and the lock workers, which communicate
over pipes.

Only processes that were started here are signalled, and only by pid. Every wait has a timeout, and `stop` always ends them all.
Each process runs in its own session, so that Ctrl-C reaches only the tour, which then stops them in order.
"""

from __future__ import annotations

import json
import os
import selectors
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any, Final

from loggos.app.ports import CONSOLE, PEER
from loggos.base.errors import LoggosError
from loggos.base.limits import TOUR_STATUS_TIMEOUT_S, TOUR_STOP_DEADLINE_S
from loggos.bench.clusters import NODES, ProcessPerNode
from loggos.host.processes import child_environment
from loggos.tour.lock_records import Record, decode_record

READ_BYTES: Final = 65_536


class TourError(LoggosError):
    """The tour cannot continue, because a step timed out or a process exited unexpectedly."""


class NodeProcesses(ProcessPerNode):
    """Three node processes, each with its own configuration file."""

    name = "loggos"
    label = "Loggos"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.paused: dict[int, None] = {}
        self._reaper: subprocess.Popen[bytes] | None = None

    def config_path(self, node: int) -> Path:
        """Return the path of a node's configuration file."""
        return self.directory / f"node{node}.toml"

    def node_directory(self, node: int) -> Path:
        """Return a node's data directory."""
        return self.directory / f"node{node}"

    def config(self, node: int) -> str:
        """Return a node's configuration in TOML, as a user would write it."""
        port = self.client_port(node)
        lines = [
            'cluster = "tour"',
            f"id = {node}",
            f"data = {json.dumps(str(self.node_directory(node)))}",
            "[ports]",
            f"zookeeper = {port}",
            f"console = {port + CONSOLE}",
            f"peer = {port + PEER}",
            "[voters]",
            *(f'{other} = "127.0.0.1:{self.client_port(other) + PEER}"' for other in range(1, NODES + 1)),
        ]
        return "\n".join(lines) + "\n"

    def spawn(self) -> None:
        """Start the reaper and all nodes."""
        command = [sys.executable, "-m", "loggos.tour.reaper"]
        self._reaper = subprocess.Popen(command, stdin=subprocess.PIPE, env=child_environment(), start_new_session=True)
        for node in range(1, NODES + 1):
            self.config_path(node).write_text(self.config(node))
        for node in range(1, NODES + 1):
            self.restart(node)

    def restart(self, node: int) -> None:
        """Start one node, and register its pid with the reaper."""
        assert self.log is not None
        self.processes[node] = subprocess.Popen(
            [sys.executable, "-m", "loggos.cli.main", "node", "--config", str(self.config_path(node))],
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=self.log,
            env=child_environment(),
            start_new_session=True,
        )
        assert self._reaper is not None and self._reaper.stdin is not None
        self._reaper.stdin.write(b"%d\n" % self.processes[node].pid)
        self._reaper.stdin.flush()

    def pause(self, node: int) -> None:
        super().pause(node)
        self.paused[node] = None

    def resume(self, node: int) -> None:
        super().resume(node)
        del self.paused[node]

    def stop(self) -> None:
        super().stop()
        for process in self.processes.values():
            process.wait(TOUR_STOP_DEADLINE_S)
        if self._reaper is not None:
            self._reaper.communicate(timeout=TOUR_STOP_DEADLINE_S)  # Closing its stdin makes the reaper exit.

    def peer_ports(self, node: int) -> tuple[int, ...]:
        return (self.client_port(node) + PEER,)

    def fdatasync(self) -> dict[str, float] | None:
        """Return None, because the tour does not measure sync times."""
        return None

    def settings(self) -> str:
        return "3 nodes, defaults of `loggos node`: fdatasync by a quorum before every acknowledgement"

    def hosts(self) -> str:
        """Return the nodes' ZooKeeper connection string."""
        return ",".join(f"{host}:{port}" for host, port in self.addresses)

    def status(self, node: int) -> dict[str, Any]:
        """Return the status from a node's console, or {} if the node does not respond."""
        return self._ask(node, "status")

    def _ask(self, node: int, page: str) -> dict[str, Any]:
        if node in self.paused or node not in self.processes:
            return {}
        url = f"http://127.0.0.1:{self.client_port(node) + CONSOLE}/{page}"
        try:
            with urllib.request.urlopen(url, timeout=TOUR_STATUS_TIMEOUT_S) as answer:
                found: dict[str, Any] = json.load(answer)
        except (OSError, ValueError):
            return {}
        return found

    def statuses(self) -> dict[int, dict[str, Any]]:
        """Return the status of each node that responds."""
        answers = {node: self.status(node) for node in range(1, NODES + 1)}
        return {node: answer for node, answer in answers.items() if answer}

    def full_digests(self) -> dict[int, dict[str, Any]]:
        """Request a full state digest from every node, and return the responses. A node computes it in the background, so poll
        again.
        """
        answers = {node: self._ask(node, "digest") for node in range(1, NODES + 1)}
        return {node: answer for node, answer in answers.items() if answer}

    def leading(self) -> int:
        """Return the node that reports itself as leader with the highest ballot, or 0 if there is none."""
        leaders = [(answer["ballot"], node) for node, answer in self.statuses().items() if answer["role"] == "leader"]
        return max(leaders)[1] if leaders else 0


@dataclass(slots=True)
class _Worker:
    number: int
    process: subprocess.Popen[bytes]
    unread: bytes = b""
    stderr: IO[bytes] | None = None
    ended: bool = field(default=False)


class WorkerProcesses:
    """The lock workers. `pump` reads their output and passes each record to `receive`."""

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
        """Return the numbers of the started workers."""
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

    def pump(self, timeout_s: float) -> None:
        """Read and dispatch the workers' records, waiting at most `timeout_s` for them."""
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
