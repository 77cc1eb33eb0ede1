"""Runs one step of a schedule in a child process, whose memory and whose hung calls to a store end with it.

The child reads its `Job` from standard input, so no secret is in its arguments or its environment. It ends itself if that pipe
closes, or stays silent for `Job.lease_s`. It writes one `Message` per line.
"""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from contextlib import suppress
from typing import IO, Final, cast

import msgspec

from loggos.backups.records.schedule import Access, Result, Schedule, Status, Step
from loggos.host.processes import child_environment
from loggos.security.profile import Profile

STOP_S: Final = 2.0  # for a child to release its lock in the repository, before it is killed


class Job(msgspec.Struct, frozen=True):
    """All that the child needs. `data` is the node's data directory."""

    step: Step
    schedule: Schedule
    access: Access
    status: Status
    consoles: tuple[str, ...]
    profile: Profile | None
    authorization: str
    data: str
    lease_s: float
    cluster: str = ""  # the node's ZooKeeper address


class Message(msgspec.Struct, frozen=True):
    """The child's progress, or finally its result."""

    done_bytes: int = 0
    total_bytes: int = 0
    result: Result | None = None
    phase: str = ""


class StepProcess:
    """A running child. `latest` is its last message, which arrived at the monotonic time `progressed_s`."""

    def __init__(self, job: Job) -> None:
        self.latest = Message()
        self.progressed_s = time.monotonic()
        command = [sys.executable, "-P", "-m", "loggos.backups.scheduled.schedule_steps", job.step]
        self._process = subprocess.Popen(  # libraries print URLs with credentials to standard error
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=child_environment()
        )
        self._input = cast(IO[bytes], self._process.stdin)
        self._reader = threading.Thread(target=self._read, name="backup step", daemon=True)
        self._reader.start()
        self._send(msgspec.json.encode(job))

    def _send(self, line: bytes) -> None:
        with suppress(OSError, ValueError):  # `result` reports a child that has exited
            self._input.write(line + b"\n")
            self._input.flush()

    def _read(self) -> None:
        with suppress(OSError), self._process:
            for line in cast(IO[bytes], self._process.stdout):
                with suppress(msgspec.DecodeError):
                    self.latest = msgspec.json.decode(line, type=Message)
                    self.progressed_s = time.monotonic()

    def renew(self) -> None:
        """Let the child run for another `Job.lease_s`."""
        self._send(b"")

    def result(self) -> Result | None:
        """Return how the step has ended, or None while it runs."""
        if self._reader.is_alive():
            return None
        code = self._process.wait()
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        return self.latest.result or Result(f"its process {how}")

    def stop(self) -> None:
        """End the child. This does not wait for one that hangs in the kernel, as on a dead NFS mount."""
        self._process.terminate()
        self._reader.join(STOP_S)
        self._process.kill()
