"""Reads the output of a task whose shim is too old to stamp it, as entries without a time."""

from __future__ import annotations

from collections.abc import Iterator
from http import HTTPStatus
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from loggos.client.admin_api import AdminError
from loggos.deployment.workloads.logs import read_logs
from loggos.fleet.api.views import LogCursor
from loggos.fleet.logs.entries import Entry
from loggos.fleet.runner.log_marks import Mark, Marker

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

READS_MAX: Final = 200  # at a time: enough for the 16 MiB that such a shim keeps, so a task that writes on cannot prolong it


class UnstampedTask:
    """The position in one task's raw output."""

    def __init__(self, api: FleetClient, workload: str, task: int, node: int) -> None:
        self._api = api
        self._workload = workload
        self._task = task
        self._cursor: LogCursor | None = None
        self._unread = {"stdout": bytearray(), "stderr": bytearray()}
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
            end = data.rfind(b"\n") + 1 if will_follow and not self.has_ended else len(data)
            texts = [part.removesuffix(b"\n").decode(errors="backslashreplace") for part in _split(bytes(data[:end]))]
            entries += [Entry(0, self._task, stream, 0, self._node, self._workload, 0, text) for text in texts]
            del data[:end]
        return entries

    def _read_more(self) -> bool:
        try:
            logs = read_logs(self._api, self._workload, self._cursor, task=self._task)
        except AdminError as error:
            if error.status != HTTPStatus.NOT_FOUND:  # The cluster has just forgotten the task.
                raise
            self.has_ended = True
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
    for mark, following in pairwise([*Marker().mark(data, 0, 1), Mark(len(data), False, 0)]):
        if part := data[mark.offset : following.offset]:
            yield from [part] if mark.is_one_entry else part.removesuffix(b"\n").split(b"\n")
