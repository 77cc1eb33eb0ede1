"""Reads the output of a task whose lines have no times, for log_search.py.

A task's shim, the process that captures its output, stamps each line with a time. The shim of an older release does not, so the
agents cannot search that output. This module reads it as bytes, and splits it into entries whose time is 0.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from loggos.client.admin_api import AdminError
from loggos.deployment.workloads.logs import read_logs
from loggos.fleet.api.views import LogCursor
from loggos.fleet.logs.entries import Entry
from loggos.fleet.runner.log_marks import Mark, Marker
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

# The calls of one `read`. They suffice for the 16 MiB that such a shim keeps, and end the read of a task that keeps writing.
READS_MAX: Final = 200


class UnstampedTask:
    """Reads one task's output, and remembers how far it has got. `notes` tell the user what is missing."""

    def __init__(self, api: FleetClient, workload: str, task: int, node: int) -> None:
        self._api = api
        self._workload = workload
        self._task = task
        self._cursor: LogCursor | None = None
        self._unread = {"stdout": bytearray(), "stderr": bytearray()}  # received, but not yet returned as entries
        self._node = node
        self.notes: list[str] = []
        self.has_ended = False

    def read(self, *, will_follow: bool) -> list[Entry]:
        """Return what has been written since the last call. If it `will_follow`, an unfinished line waits for the next."""
        for _ in range(READS_MAX):
            if self.has_ended or not self._read_more():
                break
        entries = []
        for stream, data in self._unread.items():
            end = len(data)
            if will_follow and not self.has_ended:
                end = data.rfind(b"\n") + 1
            entries += [self._entry(stream, part) for part in _split(bytes(data[:end]))]
            del data[:end]
        return entries

    def _entry(self, stream: str, data: bytes) -> Entry:
        text = data.removesuffix(b"\n").decode(errors="backslashreplace")
        return Entry(
            time_us=0, task=self._task, stream=stream, offset=0, node=self._node, workload=self._workload, release=0, raw=text
        )

    def _read_more(self) -> bool:
        """Add the next bytes of each stream to `_unread`, and return whether the node has more."""
        try:
            logs = read_logs(self._api, self._workload, self._cursor, task=self._task)
        except AdminError as error:
            if error.code is not ErrorCode.NOT_FOUND:
                raise
            self.has_ended = True  # The cluster has just forgotten the task.
            return False
        self._cursor = logs.cursor
        self.notes = list(logs.cursor.notes)
        self.has_ended = logs.is_finished
        for output in logs.output:
            self._unread[output.stream] += output.data
            if output.skipped:
                self.notes.append(f"task {self._task} wrote more than its log keeps, so {output.skipped:,} bytes are missing")
        return any(output.remaining for output in logs.output)


def _split(data: bytes) -> Iterator[bytes]:
    """Split output into entries as a newer shim would: each line is one entry, but so are all lines of a traceback."""
    marks = Marker().mark(data, 0, 1)  # Only their offsets matter, so any time will do.
    end = Mark(len(data), False, 0)
    for mark, following in pairwise([*marks, end]):
        part = data[mark.offset : following.offset]
        if not part:
            continue
        if mark.is_one_entry:
            yield part
        else:
            yield from part.removesuffix(b"\n").split(b"\n")
