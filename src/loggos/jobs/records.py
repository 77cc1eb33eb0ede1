"""The data structures that a job's coordinating process, its progress log (ledger) and its workers exchange.

Field names and field order are stored, and must not change. A renamed field keeps its stored name with `msgspec.field`.
"""

from __future__ import annotations

import msgspec

from loggos.base.errors import LoggosError
from loggos.jobs.limits import REDUCERS_MAX

MAP, REDUCE, WHOLE = "m", "r", "w"  # The kinds of task. WHOLE is an entire step, for an engine with its own shuffle.
SKIPPED = "loggos:skipped records"
Counters = dict[str, int]


class JobError(LoggosError):
    """The exception for a MapReduce job that is invalid or did not succeed. Its message gives the reason and what to do."""


class JobSettings(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a job, which docs/reference/jobs.md describes."""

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
            raise JobError(f"cannot run {self.reducers} reducers: use 1 to {REDUCERS_MAX}")
        for name in self.side_files:
            if "/" in name or name in ("", ".", ".."):
                raise JobError(f"a side file cannot be called {name!r}: give it a plain file name")


# the settings that may change when a job is resumed
CHANGEABLE = ("attempts", "skip", "speculate", "timeout_s", "memory_bytes", "encoding")


class JobSpec(msgspec.Struct, frozen=True):
    """Everything that is needed to run or resume a job.

    - `code`: the reference from which the job is loaded, either FILE:NAME or the arguments of a Hadoop Streaming command. It is
      empty if only the original program can supply the job.
    - `work`: the URL of the job's working directory.
    - `directory` and `import_paths`: the current directory and the import paths of the program that ran the job.
    """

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
    """A Hive partition column of an input file, whose value comes from a parent directory's name, such as year=2025."""

    name: str
    value: str | int | None
    is_integer: bool


class InputRange(msgspec.Struct, frozen=True, array_like=True):
    """Part of a job's input: the records that begin in a byte range of a file, or in an offset range of a Kafka partition.

    `url` identifies the file system or the brokers, and `path` the file or the partition. For a file, `size` is its total size,
    `version` detects a change, `hosts` store the range's block, and `partition` holds its Hive partition columns.
    `csv_format` replaces the job's format for a part of another job's output, whose layout is known.
    `warning` is a doubt from the planning of the job, which the task logs.
    """

    url: str
    path: str
    start: int
    end: int
    size: int = 0
    version: str = ""
    hosts: tuple[str, ...] = ()
    partition: tuple[PartitionColumn, ...] = ()
    csv_format: str = ""
    warning: str = ""


class FetchedRange(InputRange, frozen=True, array_like=True):
    """A range of a small file whose whole `content` a task has read, in the version that the job expects. It is never stored."""

    content: bytes = b""


Split = tuple[InputRange, ...]


class StepPlan(msgspec.Struct, frozen=True):
    """How one map-reduce step is divided into tasks: its input splits and its number of reducers.

    If the step partitions by key range, `bounds` holds the boundary keys between the reducers.
    """

    splits: tuple[Split, ...]
    reducers: int
    bounds: tuple[bytes, ...] = ()


class OutputFile(msgspec.Struct, frozen=True, array_like=True):
    """A file that a task wrote, stored as `file` in the job's working directory.

    `name` is its final name in the job's output directory, or "" if it is intermediate input for the job's next step.
    `layout` says how its rows are to be read back, if it has rows (base/tabular/headers.py).
    """

    file: str
    name: str
    size: int
    crc: int
    layout: str = ""


class AttemptFailure(msgspec.Struct, frozen=True):
    """Why an attempt at a map or reduce task failed.

    `number` is the position of the responsible record in the task's input, from 1, or 0 if none is known. `is_crash` is true if
    the worker process or a Hadoop Streaming command died.
    """

    why: str
    task: str = ""
    trace: str = ""
    number: int = 0
    record: str = ""
    file: str = ""
    is_crash: bool = msgspec.field(default=False, name="is_death")
    is_transient: bool = msgspec.field(default=False, name="is_passing")  # a disk or network error, so the retry is delayed
    unreadable_file: str = msgspec.field(default="", name="unread")  # the map output file that a reducer could not read
    hot_key: str = ""  # describes the largest key that the reducer held
    needs_format: bool = False  # The input allows two readings, so only a job with another format can succeed.


class AttemptResult(msgspec.Struct, frozen=True):
    """The result of a successful task attempt: its counters, its output files (`made`), and the records that it skipped.

    A mapper's output is in the file named `shuffle`, which consists of sorted runs of records, one after another. `runs` gives
    the reducer partition and the size in bytes of each.
    """

    counters: Counters = {}
    made: tuple[OutputFile, ...] = ()
    shuffle: str = ""
    runs: tuple[tuple[int, int], ...] = ()
    skipped: tuple[AttemptFailure, ...] = ()
    carried: tuple[tuple[int, list[bytes]], ...] = ()  # (partition, payloads) in place of `runs`, for an engine's own shuffle
    logs: tuple[tuple[str, str], ...] = ()  # (task name, its warnings and its commands' stderr)


class TaskAttempt(msgspec.Struct, frozen=True):
    """The message that asks a worker to make one attempt at a map or reduce task, with everything that it needs.

    - `code`: the pickled map and reduce code.
    - `plan`: the number of reducers and, for a mapper, its input split.
    - `runs`: for a reducer, the file, start and end offset of each sorted piece of map output that it reads.
    - `reports_each_record`: the attempt reports each record before processing it, so that a crash identifies the record.
    - `fatal_records`: the records to skip because they crashed earlier attempts.
    """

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
    reports_each_record: bool = False
    fatal_records: tuple[AttemptFailure, ...] = ()
    in_memory_runs: tuple[list[bytes], ...] | None = None  # with an engine's own shuffle, a reducer's runs, or () for a mapper
    run_id: str = ""  # differs between two runs of one job, whose modules may have been edited in between

    @property
    def name(self) -> str:
        """The task's name, which is the same for all its attempts."""
        return task_name(self.step, self.kind, self.number)

    @property
    def hosts(self) -> tuple[str, ...]:
        """The hosts that store the first block of a map task's input, for data locality. Empty for other tasks."""
        return self.plan.splits[0][0].hosts if self.kind == MAP else ()


def task_name(step: int, kind: str, number: int) -> str:
    """Return a task's name, such as "1-m-00003" for map task 3 of a job's first step. The argument `step` counts from 0."""
    return f"{step + 1}-{kind}-{number:05}"


def sum_counters(counter_sets: list[Counters]) -> Counters:
    """Add up counters by name, and return them sorted by name."""
    total: Counters = {}
    for counters in counter_sets:
        for name, count in counters.items():
            total[name] = total.get(name, 0) + count
    return dict(sorted(total.items()))
