"""The entries of a job, and its state as their sum. Of two commits of a task the first counts, and only commits have counters."""

from __future__ import annotations

from enum import StrEnum

import msgspec

from loggos.jobs.records import WHOLE, AttemptFailure, AttemptResult, Counters, JobSpec, sum_counters, task_name


class JobStatus(StrEnum):
    RUNNING = "running"
    PUBLISHING = "publishing"  # too late for a kill
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    KILLED = "killed"


class _Entry(msgspec.Struct, frozen=True, tag=True):
    """The base of all ledger entries. An entry's tag and field names are stored, so they must never change."""


class Claimed(_Entry, frozen=True, tag="Claimed"):
    """A coordinator begins, or goes on; any other stops when it reads this."""

    spec: JobSpec
    by: str
    at_ms: int
    nonce: str


class Planned(_Entry, frozen=True, tag="Planned"):
    """`file`: in the job's folder, with the Plan."""

    step: int
    name: str
    file: str
    maps: int
    reducers: int


class Began(_Entry, frozen=True, tag="Began"):
    task: str
    worker: str


class Committed(_Entry, frozen=True, tag="Committed"):
    task: str
    done: AttemptResult


class Failed(_Entry, frozen=True, tag="Failed"):
    failure: AttemptFailure


class Lost(_Entry, frozen=True, tag="Lost"):
    """These commits do not count: what a map task wrote cannot be read."""

    tasks: tuple[str, ...]


class Became(_Entry, frozen=True, tag="Became"):
    status: JobStatus
    at_ms: int
    why: str = ""


LedgerEntry = Claimed | Planned | Began | Committed | Failed | Lost | Became


class JobState:
    """`claim`: the last. `is_decided`: publishing has begun at some time."""

    claim: Claimed

    def __init__(self) -> None:
        self.status, self.why, self.is_decided = JobStatus.RUNNING, "", False
        self.began_ms = self.attempts = 0
        self.plans: dict[int, Planned] = {}
        self.commits: dict[str, AttemptResult] = {}
        self.failures: list[AttemptFailure] = []

    @property
    def spec(self) -> JobSpec:
        return self.claim.spec

    def apply(self, entry: LedgerEntry) -> None:
        match entry:
            case Claimed():
                self.claim, self.began_ms, self.why = entry, self.began_ms or entry.at_ms, ""
                self.status = JobStatus.RUNNING if self.status is JobStatus.FAILED else self.status
            case Planned():
                self.plans[entry.step] = entry
            case Began():
                self.attempts += 1
            case Committed():
                self.commits.setdefault(entry.task, entry.done)
            case Failed():
                self.failures.append(entry.failure)
            case Lost():
                self.commits = {task: done for task, done in self.commits.items() if task not in entry.tasks}
            case Became():
                self.status, self.why = entry.status, entry.why
                self.is_decided |= entry.status is JobStatus.PUBLISHING

    def commits_of(self, step: int, kind: str = "") -> list[AttemptResult]:
        """Its commits in order. One of the whole step stands for all."""
        if (whole := self.commits.get(task_name(step, WHOLE, 0))) is not None:
            return [whole]
        names = sorted([name for name in self.commits if name.startswith(f"{step + 1}-{kind}")], key=lambda n: (len(n), n))
        return [self.commits[name] for name in names]

    def progress(self, step: int) -> tuple[int, int]:
        """Tasks that are committed, and all."""
        total = self.plans[step].maps + self.plans[step].reducers
        return total if task_name(step, WHOLE, 0) in self.commits else len(self.commits_of(step)), total

    def all_commits(self) -> list[AttemptResult]:
        return [done for step in self.plans for done in self.commits_of(step)]

    def counters(self) -> Counters:
        return sum_counters([done.counters for done in self.all_commits()])
