"""Reads the output of a workload's tasks, and writes it to this process's own streams."""

from __future__ import annotations

import codecs
import sys
from collections.abc import Container, Iterator
from typing import Final, TextIO

import msgspec

from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import warn
from loggos.cli.fleet.text import print_json
from loggos.client.fleet.api import FleetClient
from loggos.deployment.workloads.logs import read_logs
from loggos.fleet.api.views import LogCursor, Logs, Output

WAIT_MS: Final = 10_000  # of one long poll
OUTAGE_S: Final = 30.0  # how long a command that waits outlasts the loss of all agents: longer than a node's restart
LINE_BYTES_MAX: Final = 64 << 10  # a longer line is broken, if lines of several tasks are mixed


def follow(api: FleetClient, name: str, cursor: LogCursor | None = None, **arguments: int) -> Iterator[Logs]:
    """Yield a workload's output as it comes, until there can be no more. Why some is missing goes to standard error."""
    while True:
        logs = read_logs(api, name, cursor, retry_s=OUTAGE_S, wait_ms=WAIT_MS, **arguments)
        for note in logs.cursor.notes:
            if cursor is None or note not in cursor.notes:
                warn(note)
        yield logs
        if logs.is_finished:
            return
        cursor = logs.cursor


class Printer:
    """Writes tasks' standard output and error to those of this process.

    Control characters are escaped, unless `is_raw` and the stream is not a terminal. The output of several tasks is written in
    whole lines, each after its task's id, or with `is_raw` after the task's number. With `as_json`, each line is an object.
    A `workload` is named in each line, which tells it apart from the others of its application.
    """

    def __init__(self, *, is_raw: bool = False, as_json: bool = False, workload: str = "") -> None:
        self._workload = workload
        self._is_raw = is_raw
        self._as_json = as_json
        self._unfinished: dict[tuple[int, str], Output] = {}  # the start of a line, by task and stream
        self._decoders = {stream: codecs.getincrementaldecoder("utf-8")("backslashreplace") for stream in ("stdout", "stderr")}

    def write(self, output: Output, has_several_tasks: bool) -> None:
        """Write a piece of output, or keep its last line until that is complete."""
        if not has_several_tasks and not self._as_json and not self._workload:
            self._emit(output.stream, output.data)
            return
        begun = self._unfinished.pop((output.task, output.stream), None)
        *lines, rest = ((begun.data if begun else b"") + output.data).split(b"\n")
        if len(rest) > LINE_BYTES_MAX:
            lines.append(rest)
        elif rest:
            self._unfinished[output.task, output.stream] = msgspec.structs.replace(output, data=rest)
        self._emit_lines(output, lines)

    def write_all(self, logs: Logs) -> None:
        """Write what was read while following, and say if rotation has removed some before it could be read."""
        for output in logs.output:
            if output.skipped:
                warn(f"task {output.task} wrote faster than its log is kept, so {output.skipped:,} bytes are missing")
            self.write(output, logs.has_several_tasks)
        self.finish(keep=logs.cursor.offsets)

    def finish(self, keep: Container[int] = ()) -> None:
        """Write the lines that have no end, except those of the tasks in `keep`."""
        for key in [key for key in self._unfinished if key[0] not in keep]:
            output = self._unfinished.pop(key)
            self._emit_lines(output, [output.data])

    def _emit_lines(self, output: Output, lines: list[bytes]) -> None:
        if self._as_json:
            for line in lines:
                fields = {"task": output.task, "stream": output.stream, "line": line.decode(errors="backslashreplace")}
                print_json({"workload": self._workload, **fields} if self._workload else fields)
        else:
            label = f"{self._workload.partition('.')[2]} {output.number if self._is_raw else output.task}"
            prefix = f"[{label.lstrip()}] ".encode()
            self._emit(output.stream, b"".join([prefix + line + b"\n" for line in lines]))

    def _emit(self, stream: str, data: bytes) -> None:
        target: TextIO = sys.stdout if stream == "stdout" else sys.stderr
        if self._is_raw and not target.isatty():
            target.buffer.write(data)
        else:
            target.write(escape_controls(self._decoders[stream].decode(data).replace("\r\n", "\n")))
        target.flush()
