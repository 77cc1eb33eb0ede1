"""The job and the report of the child process that ships WAL or takes an interim backup.

The monitor's duty (duty.py) starts a `JobProcess` with a `Job`. The child (steps.py) carries it out, and returns a `TaskReport`.
"""

from __future__ import annotations

import time

import msgspec

from loggos.backups.child import BackupChild
from loggos.backups.offsite.status import Progress, Task
from loggos.backups.records.schedule import Access, Schedule
from loggos.security.profile import Profile


class Job(msgspec.Struct, frozen=True):
    """All that the child needs."""

    task: Task
    schedule: Schedule
    access: Access  # the store's URL and credentials
    progress: Progress  # when the task began
    samples: dict[int, dict[int, int]]  # the `Samples` of each database, by its `Source.folder`
    consoles: tuple[str, ...]  # addresses of the admin API, which takes `profile` or `authorization`
    profile: Profile | None
    authorization: str
    secrets: str  # the node's secrets directory, or "" on a cluster without security
    key_id: bytes | None = None  # of the repository, from an earlier `TaskReport`; None to read it from the store
    checks_store: bool = True  # whether shipping looks for backups that have vanished, and for those of another cluster


class TaskReport(msgspec.Struct, frozen=True):
    """How a task has ended. `progress` has only what the task has changed, which it may have done before an `error` too."""

    progress: Progress = msgspec.field(default_factory=Progress)
    error: str = ""
    is_postponed: bool = False  # The error is only that a prune is running.
    key_id: bytes | None = None  # of the repository, after shipping that has succeeded
    has_checked_store: bool = False  # Only then does `progress.rival` say whether another cluster has taken the newest backup.


class JobProcess(BackupChild[TaskReport]):
    """A running task. Its only message is the final one."""

    def __init__(self, job: Job) -> None:
        super().__init__("loggos.backups.offsite.steps", job.task, job, TaskReport)

    def report(self, patience_s: float) -> TaskReport | None:
        """Return how the task has ended, or None while it runs. End it if it has been silent for `patience_s`."""
        code = self.exit_code()
        if code is not None:
            return self.latest or TaskReport(error=f"its process ended with code {code}")
        if time.monotonic() - self.progressed_s < patience_s:
            return None
        self.stop()
        return TaskReport(error=f"it made no progress for {patience_s:.0f} s, and was ended")
