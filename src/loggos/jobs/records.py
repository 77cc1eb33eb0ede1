"""What coordinator, ledger and workers say to each other."""

from __future__ import annotations

import msgspec

from loggos.base.errors import LoggosError
from loggos.jobs.limits import REDUCERS_MAX

MAP, REDUCE, WHOLE = "m", "r", "w"  # kinds of task; the last is a whole step, for an engine with a shuffle of its own
SKIPPED = "loggos:skipped records"
Counters = dict[str, int]


class JobError(LoggosError):
    """A job cannot be run as it is, or has not come to its end; the message says why, and how to go on."""


class JobSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """docs/guides/jobs.md says what each means."""

    format: str = ""
    encoding: str = ""
    reducers: int = 0
    split_bytes: int = 64 << 20
    spill_bytes: int = 128 << 20
    snapshot: bool = False
    side_files: dict[str, str] = {}
    params: dict[str, str] = {}
    attempts: int = 4
    skip: int = 0
    speculate: bool = True
    timeout_s: float = 600.0
    memory_bytes: int = 0

    def __post_init__(self) -> None:
        for name, least in {"split_bytes": 1, "spill_bytes": 1, "attempts": 1, "skip": 0, "timeout_s": 0}.items():
            if not getattr(self, name) >= least:
                raise JobError(f"{name} is {getattr(self, name)}: give {least} or more")
        if not 0 <= self.reducers <= REDUCERS_MAX:
            raise JobError(f"{self.reducers} reducers were asked for: give 1 to {REDUCERS_MAX}")
        for name in self.side_files:
            if "/" in name or name in ("", ".", ".."):
                raise JobError(f"a side file cannot be called {name!r}: give it a plain file name")


CHANGEABLE = ("attempts", "skip", "speculate", "timeout_s", "memory_bytes", "encoding")  # when a job goes on


class JobSpec(msgspec.Struct, frozen=True):
    """`code`: how its steps are had again: FILE:NAME, or the words of a streaming command; none if only its program can.
    `work`: the URL of its own folder. `directory`, `import_paths`: where its program ran, and found its own modules."""

    id: str
    name: str
    code: tuple[str, ...]
    inputs: tuple[str, ...]
    output: str
    work: str
    settings: JobSettings
    directory: str = ""
    import_paths: tuple[str, ...] = ()


class PartitionColumn(msgspec.Struct, frozen=True, array_like=True):
    """A column that has one value in a whole Parquet file, taken from the name of a folder above it."""

    name: str
    value: str | int | None
    is_integer: bool


class InputRange(msgspec.Struct, frozen=True, array_like=True):
    """The records that begin in these bytes of a file, or these offsets of a partition. `url`: names the file system."""

    url: str
    path: str
    start: int
    end: int
    size: int = 0
    version: str = ""
    hosts: tuple[str, ...] = ()
    partition: tuple[PartitionColumn, ...] = ()


Split = tuple[InputRange, ...]


class StepPlan(msgspec.Struct, frozen=True):
    """Of one step. `bounds`: where each reducer's keys begin, if they are ranges."""

    splits: tuple[Split, ...]
    reducers: int
    bounds: tuple[bytes, ...] = ()


class OutputFile(msgspec.Struct, frozen=True, array_like=True):
    """A file in the job's folder. `name`: in the output; "" for what the next step reads."""

    file: str
    name: str
    size: int
    crc: int


class AttemptFailure(msgspec.Struct, frozen=True):
    """`number`: of the record in its task, from 1; 0 if none is to blame, or none is known. `is_death`: of the worker."""

    why: str
    task: str = ""
    trace: str = ""
    number: int = 0
    record: str = ""
    file: str = ""
    is_death: bool = False
    is_passing: bool = False  # it lies with a disk or a network, so it is worth a wait
    unread: str = ""  # the file of a map task that a reducer could not read
    hot_key: str = ""  # describes the largest key that the reducer held


class AttemptResult(msgspec.Struct, frozen=True):
    """What an attempt made. `runs`: in `shuffle`, one after another: partition and size."""

    counters: Counters = {}
    made: tuple[OutputFile, ...] = ()
    shuffle: str = ""
    runs: tuple[tuple[int, int], ...] = ()
    skipped: tuple[AttemptFailure, ...] = ()
    carried: tuple[tuple[int, list[bytes]], ...] = ()  # instead, for an engine's own shuffle: partition and payloads
    logs: tuple[tuple[str, str], ...] = ()  # task name, and its warnings and its commands' stderr


class TaskAttempt(msgspec.Struct, frozen=True):
    """One attempt. `code`: its step, pickled. `plan`: with only its own split. `runs`: file, start, end. `is_careful`: it says
    before each record which that is. `deadly`: records that it leaves out."""

    spec: JobSpec
    secret: bytes
    code: bytes
    step: int
    round: int
    is_last: bool
    kind: str
    number: int
    plan: StepPlan
    runs: tuple[tuple[str, int, int], ...] = ()
    attempt: int = 0
    is_careful: bool = False
    deadly: tuple[AttemptFailure, ...] = ()
    carried: tuple[list[bytes], ...] | None = None  # where the engine shuffles: a reducer's runs, and none for a mapper
    run_id: str = ""  # differs between two runs of one job, whose modules may have been edited in between

    @property
    def name(self) -> str:
        return task_name(self.step, self.kind, self.number)

    @property
    def hosts(self) -> tuple[str, ...]:
        """That hold a mapper's first block."""
        return self.plan.splits[0][0].hosts if self.kind == MAP else ()


def task_name(step: int, kind: str, number: int) -> str:
    return f"{step + 1}-{kind}-{number:05}"


def sum_counters(all: list[Counters]) -> Counters:
    total: Counters = {}
    for counters in all:
        for name, count in counters.items():
            total[name] = total.get(name, 0) + count
    return dict(sorted(total.items()))
