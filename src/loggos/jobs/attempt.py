"""Runs one attempt at a map or reduce task, inside a worker process.

Every file that an attempt writes has a unique name. Its files and counters count only if the attempt is committed. An exception
becomes an `AttemptFailure` that identifies the input record that caused it.
"""

from __future__ import annotations

import logging
import os
import pickle
import re
import secrets
import traceback
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from functools import partial
from itertools import starmap
from operator import index
from typing import IO, Any, Final

from msgspec.structs import replace

from loggos.base.errors import InputError, LoggosError
from loggos.base.tabular.delimited import UnclearFormat
from loggos.base.tabular.row_dicts import BadRecord
from loggos.jobs import frames
from loggos.jobs.directories import FsDirectory
from loggos.jobs.frames import Run
from loggos.jobs.inputs import formats, splits
from loggos.jobs.limits import (
    COUNTERS_MAX,
    LOG_CHARS,
    NAME_CHARS_MAX,
    OUTPUTS_MAX,
    RECORD_CHARS_SHOWN,
    SKIPPED_KEPT,
    TRACE_CHARS,
)
from loggos.jobs.output_formats import OutputWriter
from loggos.jobs.records import MAP, SKIPPED, AttemptFailure, AttemptResult, Counters, InputRange, JobError, Split, TaskAttempt

Heartbeat = Callable[[AttemptFailure | None], None]  # reports progress, and the failure to record if the worker dies
_OUTPUT: Final = re.compile(r"(?!part-)[^\W_][\w.=-]{0,100}")
_JOBS_PACKAGE: Final = os.path.dirname(__file__)


class FatalRecordError(JobError):
    """The exception for an input record that makes a Hadoop Streaming command exit.

    Only a retry of the task can skip that record.
    """


class Step(ABC):
    """The base class for the code of one step of a job: a map phase, followed by a reduce phase unless `reducers` is 0.

    If `reducers` is None, their number comes from the job's settings, or else from the size of the input.
    """

    name: str
    format = "text"
    reducers: int | None = None
    lines_per_split = 0  # If not 0, the input is split by lines instead of bytes.

    def bounds(self, reader: formats.InputReader, splits: tuple[Split, ...], reducers: int) -> tuple[bytes, ...]:
        """Return the boundary keys between the reducers' key ranges, as for Hadoop's TotalOrderPartitioner.

        The default is (), for a step that does not partition by key range.
        """
        return ()

    def is_script(self, name: str, head: bytes) -> bool:
        """Return whether a file that was shipped to all tasks, as with Hadoop's -files, is a script and not data.

        `head` holds the file's first bytes. Scripts are copied again when a job is resumed, so that a retry runs corrected code.
        """
        return False

    @abstractmethod
    def map(self, attempt: Attempt) -> None:
        """Run one map task of this job step. `attempt` supplies the task's input and receives its output."""

    @abstractmethod
    def reduce(self, attempt: Attempt, runs: list[Run]) -> None:
        """Run one reduce task. Each of `runs` is a sorted piece of map output for this reducer's partition."""


class Attempt:
    """The context of a running map or reduce task, like Hadoop's TaskAttemptContext.

    While a record is being processed, `current()` returns its position in the task's input (from 1) and its value.
    """

    def __init__(self, task: TaskAttempt, heartbeat: Heartbeat = lambda _: None) -> None:
        self.task = task
        self.settings = task.spec.settings
        self._heartbeat = heartbeat
        self.hot_key = ""  # describes the largest key that a reducer holds, in case the worker dies
        self._log = ""
        self.counters: Counters = {}
        self.file = ""
        self.current: Callable[[], tuple[int, Any]] | None = None
        self._stem = f"{task.name}.{secrets.token_hex(6)}"
        self._open = ExitStack()
        self._writers: dict[str, OutputWriter] = {}
        self._shuffle: OutputWriter | None = None
        self._runs: list[tuple[int, int]] = []
        self._in_memory_runs: list[tuple[int, list[bytes]]] = []
        self._unreadable_file = ""
        self._skipped: list[AttemptFailure] = []

    def run(self) -> AttemptResult | AttemptFailure:
        """Unpickle the task's map and reduce code and run the task. Return its result, or an AttemptFailure if it raised."""
        try:
            return self.run_step(pickle.loads(self.task.code))
        except (Exception, SystemExit) as error:
            is_transient = isinstance(error, OSError | LoggosError) and not isinstance(error, JobError | InputError)
            return replace(
                self.failure(error),
                is_transient=is_transient,
                is_crash=isinstance(error, FatalRecordError),
                unreadable_file=self._unreadable_file,
                needs_format=isinstance(error, UnclearFormat),
            )

    def run_step(self, step: Step) -> AttemptResult:
        """Run this map or reduce task with the code of `step`, and return its result. Unlike `run`, let exceptions propagate."""
        task = self.task
        self.directory = FsDirectory(task.spec.work)
        format = formats.INTERMEDIATE if task.step else self.settings.format or step.format
        self.reader = formats.InputReader(format, self.settings.encoding, task.secret, self.warn)
        with self._open:
            if task.kind != MAP or not task.plan.reducers:
                self.writer()  # The part file is created even if it stays empty.
            if task.kind == MAP:
                step.map(self)
            else:
                step.reduce(self, [*map(iter, task.in_memory_runs or ()), *starmap(self._read_run, task.runs)])
        made = tuple([writer.output_file for writer in self._writers.values()])
        shuffle = self._shuffle.output_file.file if self._shuffle else ""
        logs = ((task.name, escape_surrogates(self._log)),) if self._log else ()
        return AttemptResult(
            self.counters, made, shuffle, tuple(self._runs), tuple(self._skipped), tuple(self._in_memory_runs), logs
        )

    def _read_run(self, file: str, start: int, end: int) -> Run:
        try:
            yield from frames.read_payloads(partial(self.directory.read, file), start, end, file)
        except (OSError, LoggosError) as error:
            self._unreadable_file = file
            if isinstance(error, FileNotFoundError):
                raise JobError(
                    f"{self.directory.path_of(file)} is gone: all workers need access to the job's directory"
                ) from None
            raise

    # --- the interface for steps ------------------------------------------------------------------------------------------------

    def heartbeat(self, crash_report: AttemptFailure | None) -> None:
        """Report that the task is making progress, so that it does not time out.

        `crash_report` is the failure to record if the worker process dies before the next heartbeat.
        """
        self._heartbeat(replace(crash_report or AttemptFailure(""), hot_key=self.hot_key) if self.hot_key else crash_report)

    def log(self, text: str) -> None:
        """Append text to the task's log. The start and the end of that log are kept for `loggos job show`."""
        log = self._log + text
        self._log = log if len(log) <= 2 * LOG_CHARS else f"{log[:LOG_CHARS]}\n[…]\n{log[-LOG_CHARS:]}"

    def warn(self, message: str) -> None:
        """Write a warning to the process's log and to the task's log."""
        logging.getLogger("loggos.jobs").warning("task %s: %s", self.task.name, message)
        self.log(f"{message}\n")

    def close_at_end(self, file: IO[bytes]) -> IO[bytes]:
        """Register a file to be closed when the attempt ends, and return the file."""
        return self._open.enter_context(file)

    def ranges(self) -> Iterator[InputRange]:
        """Yield the parts of files or Kafka partitions that make up this map task's input split.

        `self.file` is set to the path of each in turn. InputError is raised after a part if its file has changed since the job's
        splits were computed.
        """
        copies = self.directory.path_of("input/")
        for input_range in splits.read_ahead(self.task.plan.splits[0]):
            path = input_range.path.replace(f"/.snapshot/{self.task.spec.id}", "")
            self.file = "/" + path.removeprefix(copies).partition("/")[2] if path.startswith(copies) else path
            if input_range.warning:
                self.warn(input_range.warning)
            yield input_range
            splits.check_unchanged(input_range)

    def count(self, name: str, by: int = 1) -> None:
        """Add `by` to the job counter `name`. Raises JobError if the name is invalid or there are too many counters."""
        if name not in self.counters:
            if not isinstance(name, str) or len(name) > NAME_CHARS_MAX or len(self.counters) >= COUNTERS_MAX:
                limits = f"a task has at most {COUNTERS_MAX}, with names of at most {NAME_CHARS_MAX} characters"
                raise JobError(f"cannot create the counter {name!r:.80}: {limits}; use keys to count more things")
            self.counters[name] = 0
        self.counters[name] += index(by)

    def read_side_file(self, name: str) -> bytes:
        """Return the content of a side file, which was shipped to all tasks with --side-file.

        Raises JobError if it is unknown.
        """
        if name not in self.settings.side_files:
            raise JobError(f"there is no side file {name!r}, only {sorted(self.settings.side_files)}: give it with --side-file")
        return self.directory.read(f"side/{name}")

    def writer(self, output: str = "") -> OutputWriter:
        """Return the writer of the task's main output file, or of the named `output`, as with Hadoop's MultipleOutputs."""
        if output not in self._writers:
            if output and (not _OUTPUT.fullmatch(output) or len(self._writers) > OUTPUTS_MAX):
                raise JobError(f"cannot create the output {output!r:.80}: use up to {OUTPUTS_MAX}, of letters, digits and .=-_")
            task = self.task
            if output:
                name = f"{output}/part-{task.name}"
            else:
                name = f"part-{task.number:05}" if task.is_last else ""  # Input for the next step has no name in the output.
            self._writers[output] = self._create_file(str(len(self._writers)), name)
        return self._writers[output]

    def _create_file(self, ending: str, name: str) -> OutputWriter:
        file = f"{self._stem}.{ending}"
        return OutputWriter(self._open.enter_context(self.directory.open_for_write(file, is_intermediate=not name)), file, name)

    def spill(self, partition: int, payloads: Iterable[bytes]) -> None:
        """Write a sorted piece of map output for the reducer `partition`. Each of `payloads` is a chunk of serialized records."""
        if self.task.in_memory_runs is not None:
            self._in_memory_runs.append((partition, list(payloads)))
            self.heartbeat(None)
            return
        writer = self._shuffle = self._shuffle or self._create_file("runs", "")
        start = writer.size
        for payload in payloads:
            writer.write(frames.header(payload))
            writer.write(payload)
        self.heartbeat(None)
        if writer.size > start:
            self._runs.append((partition, writer.size - start))

    # --- failures ---------------------------------------------------------------------------------------------------------------

    def failure_at_current_record(self, reason: str, trace: str = "") -> AttemptFailure:
        """Return an AttemptFailure with this reason and traceback that names the input record being processed, if any."""
        if self.current is None:
            return AttemptFailure(reason, self.task.name, trace, file=self.file)
        number, record = self.current()
        record = record.raw if isinstance(record, BadRecord) else record
        shown = repr(record[:RECORD_CHARS_SHOWN] if isinstance(record, str | bytes) else record)[:RECORD_CHARS_SHOWN]
        return AttemptFailure(reason, self.task.name, trace, number, shown, self.file)

    def failure(self, error: BaseException) -> AttemptFailure:
        """Convert an exception into an AttemptFailure, whose traceback shows only the stack frames of the user's code."""
        if isinstance(error, LoggosError):
            return self.failure_at_current_record(escape_surrogates(str(error))[-TRACE_CHARS:])
        report = traceback.TracebackException.from_exception(error)
        report.stack[:] = [frame for frame in report.stack if not frame.filename.startswith(_JOBS_PACKAGE)] or report.stack[-1:]
        reason = escape_surrogates(f"{type(error).__name__}: {error}")[:RECORD_CHARS_SHOWN]
        return self.failure_at_current_record(reason, escape_surrogates("".join(report.format()))[-TRACE_CHARS:])

    def try_skip(self, failure: AttemptFailure) -> bool:
        """Count the bad input record that caused `failure` as skipped, and return True.

        Return False instead if this task has already skipped as many records as the job's --skip option allows.
        """
        if self.counters.get(SKIPPED, 0) >= self.settings.skip:
            return False
        self.count(SKIPPED)
        if len(self._skipped) < SKIPPED_KEPT:
            self._skipped.append(failure)
        return True


def escape_surrogates(text: str) -> str:
    """Escape lone surrogates, so that the text can be encoded as UTF-8."""
    return text.encode(errors="backslashreplace").decode()
