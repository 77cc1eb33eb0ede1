"""The job and the messages of the child process that runs one step of a backup schedule, such as a backup or a prune.

The child ends itself unless its parent, the node's monitor, calls `renew` at least every `lease_s` seconds.
"""

from __future__ import annotations

import msgspec

from loggos.backups.child import BackupChild
from loggos.backups.records.schedule import Access, Result, Schedule, Status, Step
from loggos.security.profile import Profile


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


class StepProcess(BackupChild[Message]):
    """A running step."""

    def __init__(self, job: Job) -> None:
        super().__init__("loggos.backups.scheduled.schedule_steps", job.step, job, Message)

    @property
    def progress(self) -> Message:
        """The child's last message, or an empty one before the first."""
        return self.latest or Message()

    def result(self) -> Result | None:
        """Return how the step has ended, or None while it runs."""
        code = self.exit_code()
        if code is None:
            return None
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        return self.progress.result or Result(f"its process {how}")
