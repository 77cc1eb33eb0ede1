"""Runs a task in a child process, like the steps of a schedule. The child ends itself when its standard input closes."""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from contextlib import suppress
from typing import IO, cast

import msgspec

from loggos.backups.offsite.status import Progress, Task
from loggos.backups.records.schedule import Access, Schedule
from loggos.backups.scheduled.schedule_process import STOP_S
from loggos.host.processes import child_environment
from loggos.security.profile import Profile


class Job(msgspec.Struct, frozen=True):
    """All that the child needs. `samples` has the `Samples` of each source, by its folder."""

    task: Task
    schedule: Schedule
    access: Access
    progress: Progress
    samples: dict[int, dict[int, int]]
    consoles: tuple[str, ...]
    profile: Profile | None
    authorization: str
    secrets: str
    key_id: bytes | None = None  # from an earlier `Report`, or None to ask the store
    checks_store: bool = True  # for backups that have vanished, and for those of another cluster


class Report(msgspec.Struct, frozen=True):
    """How a task has ended. `progress` has only what the task has changed, which it may have done before an `error` too."""

    progress: Progress = msgspec.field(default_factory=Progress)
    error: str = ""
    is_postponed: bool = False  # The error is only that a prune is running.
    key_id: bytes | None = None  # of the repository, after shipping that has succeeded


class JobProcess:
    """A running child. It writes an empty line for each sign of progress, and finally a `Report`."""

    def __init__(self, job: Job) -> None:
        self._report: Report | None = None
        self._progressed_s = time.monotonic()
        command = [sys.executable, "-P", "-m", "loggos.backups.offsite.steps", job.task]
        self._process = subprocess.Popen(  # libraries print URLs with credentials to standard error
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, env=child_environment()
        )
        self._reader = threading.Thread(target=self._converse, args=(job,), name="offsite task", daemon=True)
        self._reader.start()

    def _converse(self, job: Job) -> None:
        with suppress(OSError), self._process:
            pipe = cast(IO[bytes], self._process.stdin)
            pipe.write(msgspec.json.encode(job) + b"\n")
            pipe.flush()
            for line in cast(IO[bytes], self._process.stdout):
                self._progressed_s = time.monotonic()
                with suppress(msgspec.DecodeError):
                    self._report = msgspec.json.decode(line, type=Report)

    def report(self, patience_s: float) -> Report | None:
        """Return how the task has ended, or None while it runs. End it if it has been silent for `patience_s`."""
        if not self._reader.is_alive():
            return self._report or Report(error=f"its process ended with code {self._process.wait()}")
        if time.monotonic() - self._progressed_s < patience_s:
            return None
        self.stop()
        return Report(error=f"it made no progress for {patience_s:.0f} s, and was ended")

    def stop(self) -> None:
        """End the child, without waiting for one that hangs in the kernel."""
        self._process.terminate()
        self._reader.join(STOP_S)
        self._process.kill()
