"""The commands that only the leader's controller proposes. Each names a term, so a late or duplicate one has no effect."""

from __future__ import annotations

from loggos.base.state_machine import Command
from loggos.base.table import Record


class NewTask(Record, frozen=True):
    """The fields of a `Task` that the controller chooses."""

    run: int = 0
    number: int = 0
    attempt: int = 0
    failures: int = 0
    replaces: int = 0
    wanted_node: int = 0


class CreateTasks(Command, frozen=True, tag=30):
    """Creates pending tasks: replicas of a service's current revision, or tasks of one active run."""

    name: str
    term: int
    tasks: tuple[NewTask, ...]


class Retire(Command, frozen=True, tag=31):
    """Begins to stop a task. A running replica is drained first (F8), and a task that cannot have started ends at once."""

    task: int
    term: int
    reason: str
    is_evicted: bool = False


class RetireInTurn(Retire, frozen=True, tag=83):
    """Retires a replica with volumes, unless it is ready and another is down by the time this is applied (F16)."""


class EndDrain(Command, frozen=True, tag=32):
    """Lets the agent stop a draining task."""

    task: int
    term: int


class Doubt(Command, frozen=True, tag=33):
    """Records that the agent with this epoch, which had adopted the task, is fenced. The task's lease counts from here (F5)."""

    task: int
    epoch: int


class Lose(Command, frozen=True, tag=34):
    """Ends a task without word from its node, if it was never adopted or has been in doubt for long enough."""

    task: int
    epoch: int


class FinishRollout(Command, frozen=True, tag=35):
    """Records that all of a service's replicas are ready and of its current revision."""

    name: str
    term: int


class FailRollout(Command, frozen=True, tag=36):
    """Records why a service's current revision did not get ready, and returns to its stable one, or ends that return."""

    name: str
    term: int
    failure: str


class EndRun(Command, frozen=True, tag=37):
    """Ends an active run. It has succeeded unless there is a `failure`."""

    run: int
    failure: str = ""


class Halt(Command, frozen=True, tag=38):
    """Stops a workload whose parent or release has ended, or removes a temporary one."""

    name: str
    term: int
    reason: str
    is_removed: bool = False


class Prune(Command, frozen=True, tag=39):
    """Drops ended tasks and runs of a workload, and the workload itself if it is removed and has none left."""

    name: str
    tasks: tuple[int, ...] = ()
    runs: tuple[int, ...] = ()


class SupersedeRun(Command, frozen=True, tag=40):
    """Stops a run that waits for room. Unless a later run has begun, one of the current revision takes its place."""

    name: str
    term: int
    run: int
