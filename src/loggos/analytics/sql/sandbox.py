"""Runs a query for another user, in a child process with limits (rule S13). This module does not import DuckDB.

The child receives the query and the user's profile through a pipe, and none of this process's environment variables. DuckDB's own
settings keep it from local files and other hosts (session.py). Those settings do not bound time, nor memory outside DuckDB's
buffers, so the parent watches both and kills the child.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Final

import msgspec
import psutil

from loggos.analytics.decoding.formats import RegistrySettings
from loggos.analytics.sql import require_extra
from loggos.client.errors import SqlError
from loggos.security.profile import Profile

QUERIES_MAX: Final = 2  # at once; with `Limits.memory_bytes` this bounds what queries take from the machine
QUERY_CHARS_MAX: Final = 100_000  # far more than anyone types
_CHECK_S: Final = 0.02  # in which a query can exceed its memory by some tens of MiB
_ELSEWHERE: Final = "narrow it, or run it with `loggos sql`"


class Limits(msgspec.Struct, frozen=True):
    """What one query may use. It fails at the limits of time and memory, and its result is cut at the other two."""

    time_s: float = 30.0  # less than the 60 s after which common proxies give up on a response
    memory_bytes: int = 1 << 30  # of the whole process, whose libraries take about a fifth of that
    rows: int = 1_000  # as many as a page can show
    result_bytes: int = 4 << 20

    def memory_error(self) -> SqlError:
        """Return the error for a query that needs too much memory."""
        return SqlError(f"the query was stopped at its limit of {self.memory_bytes >> 20:,} MiB of memory: {_ELSEWHERE}")


class Query(msgspec.Struct, frozen=True):
    """A query on the cluster with these ZooKeeper addresses, as the user of `profile`."""

    text: str
    cluster: str
    profile: Profile | None = None
    since: str = ""
    limits: Limits = Limits()
    allow_misfits: bool = False
    registry: RegistrySettings = msgspec.field(default_factory=lambda: RegistrySettings.from_environment(follow_stored=False))
    ssh_socket: str = ""  # that of the parent's `ssh`, because the child has no SSH agent and must not prompt


class TextResult(msgspec.Struct, frozen=True):
    """A query's rows as text, with None for NULL. `cut_at` names the limit, such as "1,000 rows", if there were more."""

    columns: list[str]
    types: list[str]
    is_number: list[bool]
    rows: list[tuple[str | None, ...]]
    cut_at: str
    warnings: list[str]


class SandboxBusy(SqlError):
    """Raised when the limit of concurrent queries is reached."""


class Sandbox:
    """Runs up to `queries_max` queries at once, for any number of threads."""

    def __init__(self, queries_max: int = QUERIES_MAX) -> None:
        self._slots = threading.BoundedSemaphore(queries_max)

    def run(self, query: Query, cancelled: threading.Event | None = None) -> TextResult:
        """Run a query and wait for its result. Setting `cancelled` ends it. Raises SandboxBusy or SqlError."""
        require_extra()
        if len(query.text) > QUERY_CHARS_MAX:
            raise SqlError(f"the query is longer than {QUERY_CHARS_MAX:,} characters: run it with `loggos sql`")
        if not self._slots.acquire(blocking=False):
            raise SandboxBusy("too many queries are running: try again in a moment, or use `loggos sql`")
        try:
            response = _run_child(query, cancelled or threading.Event())
        finally:
            self._slots.release()
        result: TextResult | str = msgspec.msgpack.decode(response, type=TextResult | str)
        if isinstance(result, str):
            raise SqlError(result)
        return result


def _run_child(query: Query, cancelled: threading.Event) -> bytes:
    if query.profile is not None and query.profile.ssh:
        query = msgspec.structs.replace(query, ssh_socket=query.profile.tunnel().open())
    request = msgspec.msgpack.encode(query)
    command = [sys.executable, "-P", "-m", "loggos.analytics.sql.sandbox_child"]
    environment = {"PYTHONPATH": os.pathsep.join(filter(os.path.isabs, sys.path)), "OPENBLAS_NUM_THREADS": "1"}
    with suppress(OSError):  # Without a temporary directory, only a query that needs a large spool fails.
        environment["TMPDIR"] = tempfile.gettempdir()
    deadline = time.monotonic() + query.limits.time_s
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment, cwd="/") as child,
        ThreadPoolExecutor(1) as thread,
    ):
        try:
            process = psutil.Process(child.pid)
            exchange = thread.submit(child.communicate, request)
            while not wait([exchange], _CHECK_S).done:
                if cancelled.is_set():
                    raise SqlError("the query was cancelled")
                if time.monotonic() > deadline:
                    raise SqlError(f"the query was stopped at its limit of {query.limits.time_s:g} s: {_ELSEWHERE}")
                if _resident_bytes(process) > query.limits.memory_bytes:
                    raise query.limits.memory_error()
        finally:
            child.kill()
    if child.returncode:
        raise SqlError(f"the query's process ended with code {child.returncode}: see the console's log, or try `loggos sql`")
    return exchange.result()[0]


def _resident_bytes(process: psutil.Process) -> int:
    try:
        return process.memory_info().rss
    except psutil.NoSuchProcess:
        return 0
