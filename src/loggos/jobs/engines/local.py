"""The default way to run a job's task attempts: in a pool of worker processes on this machine.

Workers are started on demand and reused. A worker that dies, makes no progress or exceeds its memory limit fails its attempt and
is replaced, while the others continue.
"""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from multiprocessing.connection import Pipe, wait
from typing import Final

import msgspec
from msgspec.structs import replace

from loggos.jobs.engines import EndedAttempts, Engine, worker
from loggos.jobs.limits import CONNECT_S, POLL_INTERVAL_S, SUBPROCESS_IDLE_S, TRACE_CHARS
from loggos.jobs.records import AttemptFailure, AttemptResult, TaskAttempt
from loggos.jobs.scheduler import AttemptKey, FreeSlot, key_of

_SOURCE = __file__.rsplit(os.sep, 4)[0]
_DEFAULT_ENVIRONMENT = {
    "OMP_NUM_THREADS": "1",  # There is already one worker per core.
    # By default glibc returns large buffers to the kernel at once, which must then zero their pages again. That takes a third of
    # a sort's time. See mallopt(3).
    "MALLOC_MMAP_THRESHOLD_": str(32 << 20),
    "MALLOC_TRIM_THRESHOLD_": str(96 << 20),
}

_IDLE: Final[dict[tuple[str, object], LocalEngine]] = {}  # by run and a unique ticket; the thread that removes one owns it


class _Worker:
    def __init__(self) -> None:
        self._own = own = ExitStack()
        self.connection, theirs = Pipe()
        lifeline, lifeline_writer = os.pipe()
        own.callback(os.close, lifeline_writer)
        own.callback(self.connection.close)
        scratch = own.enter_context(tempfile.TemporaryDirectory(prefix="loggos-worker-", ignore_cleanup_errors=True))
        self._heartbeat_file, self._stack = (own.enter_context(tempfile.TemporaryFile()).fileno() for _ in range(2))  # noqa: SIM115
        os.ftruncate(self._heartbeat_file, worker.HEARTBEAT_BYTES)
        given = theirs.fileno(), lifeline, self._heartbeat_file, self._stack
        begin = f"import sys; sys.path.insert(0, {_SOURCE!r}); from {worker.__name__} import main; main{(*given, scratch)}"
        environment = {**_DEFAULT_ENVIRONMENT, **os.environ, "TMPDIR": scratch}
        if profile := environment.get("LOGGOS_PROFILE"):  # A worker and its streaming commands change their directory.
            environment["LOGGOS_PROFILE"] = os.path.abspath(os.path.expanduser(profile))
        self.process = subprocess.Popen(
            [sys.executable, "-Pc", begin], stdin=subprocess.DEVNULL, stdout=2, pass_fds=given, env=environment, process_group=0
        )
        theirs.close()
        os.close(lifeline)
        self.task: TaskAttempt | None = None
        self._count = 0
        self._progress_s = 0.0

    def assign(self, task: TaskAttempt) -> None:
        self.task = task
        self._progress_s = time.monotonic()
        with suppress(ConnectionError):  # The next poll detects a dead worker.
            self.connection.send((sys.path, task))

    def limit_violation(self, task: TaskAttempt, memory_limit_bytes: int) -> str:
        """Return why the worker must be stopped, for a timeout or for its memory use, or "" if it is within its limits."""
        import psutil

        settings = task.spec.settings
        count = worker.HEARTBEAT.unpack(os.pread(self._heartbeat_file, worker.HEARTBEAT.size, 0))[0]
        if count != self._count:
            self._count = count
            self._progress_s = time.monotonic()
        startup_s = 0 if count else CONNECT_S  # A worker that has sent no heartbeat yet is still importing its modules.
        if settings.timeout_s and time.monotonic() - self._progress_s > settings.timeout_s + startup_s:
            return f"it made no progress for {settings.timeout_s:g} s (--timeout)"
        with suppress(psutil.Error):
            process = psutil.Process(self.process.pid)
            most = settings.memory_bytes or memory_limit_bytes
            if sum([each.memory_info().rss for each in (process, *process.children(recursive=True))]) > most:
                return f"it took more than {most >> 20} MiB of memory (--memory-mb)"
        return ""

    def collect_failure(self, task: TaskAttempt, reason: str) -> AttemptFailure:
        """Clean up after a worker process that failed during `task`, and return an AttemptFailure with its stack and last record.

        If `reason` is given, the process is still alive, having exceeded a limit, and is stopped first.
        """
        if reason:
            self.process.send_signal(signal.SIGUSR1)
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(5)
        heartbeat = os.pread(self._heartbeat_file, worker.HEARTBEAT_BYTES, 0)
        stack = os.pread(self._stack, TRACE_CHARS, 0)
        self.end()
        crash_report = AttemptFailure("", task.name)
        status = self.process.returncode
        with suppress(msgspec.MsgspecError, ValueError):
            crash_report = msgspec.msgpack.decode(
                heartbeat[worker.HEARTBEAT.size :][: worker.HEARTBEAT.unpack_from(heartbeat)[1]], type=AttemptFailure
            )
        how = f"was ended by a signal: {signal.strsignal(-status)}" if status < 0 else f"exited with the status {status}"
        trace = stack.decode(errors="replace").partition(f'  File "{_SOURCE}/loggos/jobs')[0]
        trace = trace if '  File "' in trace else ""  # Without any of the user's frames, only a heading remains.
        reason = "; ".join(filter(None, [reason or f"its worker {how}", crash_report.hot_key]))
        return replace(crash_report, why=reason, task=task.name, trace=trace, is_crash=True)

    def end(self) -> None:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self._own.close()


class LocalEngine(Engine):
    """Runs task attempts in worker processes on this machine.

    `workers` defaults to one per core. `memory_limit_bytes` applies to each, and defaults to a share of the physical memory.
    """

    def __init__(self, workers: int = 0, memory_limit_bytes: int = 0) -> None:
        self._workers_max = workers or (len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1)
        self._memory_limit_bytes = memory_limit_bytes or os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // (
            self._workers_max + 1
        )
        self._hosts = "127.0.0.1", "localhost", socket.gethostname()
        self._workers = [_Worker()]  # The first worker starts while the job is being planned.
        self._polled_s = time.monotonic() + POLL_INTERVAL_S

    def free(self) -> list[FreeSlot]:
        """Return one task slot for each worker process that is idle or may still be started."""
        return [("", self._hosts)] * (self._workers_max - sum([each.task is not None for each in self._workers]))

    def start(self, task: TaskAttempt, worker: str) -> str:
        """Send a task attempt to an idle worker process, starting one if necessary. Return the process as "host:pid"."""
        if (idle := next((each for each in self._workers if each.task is None), None)) is None:
            idle = _Worker()
            self._workers.append(idle)
        idle.assign(task)
        return f"{self._hosts[-1]}:{idle.process.pid}"

    def wait(self, seconds: float) -> EndedAttempts:
        """Wait up to `seconds` for task attempts to end, and return their results.

        A worker process that has exceeded its timeout or its memory limit is killed, and its attempt fails.
        """
        busy = [(each, each.task) for each in self._workers if each.task is not None]
        ready = wait([each.connection for each, _ in busy], seconds)
        ended: EndedAttempts = [(key_of(task), self._result(each, task)) for each, task in busy if each.connection in ready]
        if time.monotonic() - self._polled_s >= POLL_INTERVAL_S:
            self._polled_s = time.monotonic()
            for each, task in busy:
                if each.connection in ready:
                    continue
                if reason := each.limit_violation(task, self._memory_limit_bytes):
                    self._workers.remove(each)
                    ended.append((key_of(task), each.collect_failure(task, reason)))
        return ended

    def _result(self, worker: _Worker, task: TaskAttempt) -> AttemptResult | AttemptFailure:
        try:
            result: AttemptResult | AttemptFailure = worker.connection.recv()
        except (EOFError, OSError):
            self._workers.remove(worker)
            return worker.collect_failure(task, "")
        worker.task = None
        return result

    def stop(self, key: AttemptKey) -> None:
        """Kill the worker process that runs the attempt whose `key` is (task name, attempt number)."""
        for each in [each for each in self._workers if each.task is not None and key_of(each.task) == key]:
            self._workers.remove(each)
            each.end()

    def close(self) -> None:
        """Kill all worker processes."""
        while self._workers:
            self._workers.pop().end()


def _retire(ticket: tuple[str, object]) -> None:
    if (engine := _IDLE.pop(ticket, None)) is not None:
        engine.close()


def run_in_subprocess(task: TaskAttempt, memory_limit_bytes: int) -> AttemptResult | AttemptFailure:
    """Run an attempt in a child process with a memory limit, and return its result. This is thread-safe.

    In a thread of a Dask worker, a hung task could not be stopped, and one that exits or exhausts memory would end the worker.
    """
    # A process keeps the modules that it has imported, so it serves one run of one job.
    idle = (_IDLE.pop(ticket, None) for ticket in list(_IDLE) if ticket[0] == task.run_id)
    if (engine := next(filter(None, idle), None)) is None:
        engine = LocalEngine(1, memory_limit_bytes)
    engine.start(task, "")
    while not (ended := engine.wait(POLL_INTERVAL_S)):
        pass
    ticket = (task.run_id, object())
    _IDLE[ticket] = engine
    timer = threading.Timer(SUBPROCESS_IDLE_S, _retire, (ticket,))
    timer.daemon = True
    timer.start()
    return ended[0][1]
