"""Reads the output of a workload's tasks, for the command line and the console."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from loggos.client.admin_api import AdminError
from loggos.fleet.api.endpoints.logs import FLEET_LOGS
from loggos.fleet.api.views import LogCursor, Logs

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

_EXCERPT_BYTES: Final = 16384
_EXCERPT_LINES: Final = 8
_LINES_AFTER_EXCEPTION: Final = 3
_SUPERVISOR: Final = "/gunicorn/arbiter.py"  # it raises because several workers have failed, after they have logged the cause


def read_logs(
    api: FleetClient,
    name: str,
    cursor: LogCursor | None = None,
    *,
    task: int = 0,
    run: int = 0,
    tail_bytes: int = 0,
    wait_ms: int = 0,
    timeout_s: float | None = None,
    retry_s: float = 0,
) -> Logs:
    """Return the next output of a workload. The last two arguments are those of `send`, and `ReadLogs` explains the others."""
    request = FLEET_LOGS(name=name, task=task, run=run, cursor=cursor, tail_bytes=tail_bytes, wait_ms=wait_ms)
    return api.send(request, timeout_s=timeout_s, retry_s=retry_s)


def last_lines(api: FleetClient, name: str, task: int) -> list[str]:
    """Return the result of `read_excerpt`, or nothing if the user may not read it."""
    try:
        return read_excerpt(api, name, task)
    except AdminError:
        return []


def read_excerpt(api: FleetClient, name: str, task: int) -> list[str]:
    """Return the end of a task's standard error, or else of its output. Raises what `FleetClient.send` raises."""
    logs = read_logs(api, name, task=task, tail_bytes=_EXCERPT_BYTES)
    if not logs.output:
        return []
    output = min(logs.output, key=lambda each: each.stream != "stderr")
    lines = [line for line in output.data.decode(errors="replace").splitlines() if line.strip()]
    lines = lines[1:] if output.skipped and len(lines) > 1 else lines
    return excerpt(lines)


def excerpt(lines: list[str]) -> list[str]:
    """Return the last lines, with the last Python exception even if a server has logged its shutdown after that."""
    lines = _without_repetition(lines)
    frame = max((number for number in _innermost_frames(lines) if _SUPERVISOR not in lines[number]), default=len(lines))
    if frame >= len(lines) - _EXCERPT_LINES:
        return lines[-_EXCERPT_LINES:]
    end = next((number for number in range(frame, len(lines)) if not lines[number].startswith(" ")), frame) + 1
    exception = lines[frame:end][: _EXCERPT_LINES - _LINES_AFTER_EXCEPTION - 1]
    return [*exception, "...", *lines[-_LINES_AFTER_EXCEPTION:]]


def _innermost_frames(lines: list[str]) -> Iterator[int]:
    """Yield the index of the last frame of each Python traceback."""
    frame = None
    for number, line in enumerate([*lines, ""]):
        if line.startswith('  File "'):
            frame = number
        elif frame is not None and not line.startswith(" "):
            yield frame
            frame = None


def _without_repetition(lines: list[str]) -> list[str]:
    """Return only the last round of lines that end by repeating themselves, as those of a command that is restarted do."""
    for size in range(1, len(lines) // 2 + 1):
        if lines[-size:] == lines[-2 * size : -size]:
            return lines[-size:]
    return lines
