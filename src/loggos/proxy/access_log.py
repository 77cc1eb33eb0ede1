"""The access log: the Common Log Format, followed by named fields.

The event loop formats lines in batches, which costs less CPU than one by one, and a thread writes them. While the output does
not keep up, lines are dropped and counted. Query strings and fields other than the id are left out: they may hold secrets.

The field `service` decides who may read a line, so no text from a visitor may contain a space (protocols/access_lines.py).
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import select
import threading
import time
from collections.abc import Iterator
from queue import SimpleQueue
from typing import TYPE_CHECKING, Final

from loggos.protocols.access_lines import DROPPED

if TYPE_CHECKING:
    from loggos.proxy.heads import Request

log = logging.getLogger("loggos.proxy")

CLIENT_LEFT: Final = 499  # the status of a cancelled request, as in nginx's log
FLUSH_S: Final = 0.2
CLOSE_S: Final = 1.0  # for the last batches
BATCH_LINES_MAX: Final = 250  # formatting them holds up other requests
WAITING_BYTES_MAX: Final = 2 << 20
PATH_BYTES_MAX: Final = 512
HOST_BYTES_MAX: Final = 253
_UNSAFE: Final = re.compile(rb"[^!#-\[\]-~]")  # all but printable ASCII without space, quote and backslash
_LINE: Final = b'%b - - [%b] "%b%b%b%b" %d %d host=%b service=%b replica=%b rt=%d.%03d id=%b\n'

# The method, which the parser has checked, the target, and " HTTP/x.y". Only the first is always there.
RequestLine = tuple[bytes, bytes, bytes]
NO_REQUEST_LINE: Final[RequestLine] = (b"-", b"", b"")
_Entry = tuple[bytes, RequestLine, bytes, int, int, bytes, str, float, bytes]


def _formatted(entries: list[_Entry], when: bytes) -> Iterator[bytes]:
    for peer, (method, target, version), host, status, sent_bytes, service, replica, took_s, request_id in entries:
        path = target.partition(b"?")[0]
        if _UNSAFE.search(path):
            path = _UNSAFE.sub(lambda found: b"\\x%02x" % found[0][0], path)
        ms = int(took_s * 1000)
        yield _LINE % (
            peer, when, method, path and b" ", path, version, status, sent_bytes,
            host or b"-", service, replica.encode(), ms // 1000, ms % 1000, request_id or b"-",
        )  # fmt: skip


def request_line(request: Request) -> RequestLine:
    """Return what is logged of a request's first line."""
    return request.method, request.target[:PATH_BYTES_MAX], b" HTTP/" + request.version


class AccessLog:
    """Writes to a file descriptor, which stays open."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._entries: list[_Entry] = []
        self._time = b""  # of the batch's first line
        self._dropped = 0
        self._queued_bytes = 0
        self._written_bytes = 0  # only the thread changes it
        self._batches: SimpleQueue[bytes] = SimpleQueue()
        self._thread = threading.Thread(target=self._keep_writing, name="loggos access log", daemon=True)
        self._thread.start()

    def add(
        self, peer: bytes, line: RequestLine, host: bytes, status: int, sent: int, service: bytes, replica: str, took_s: float,
        request_id: bytes,
    ) -> None:  # fmt: skip
        """Log a request that has ended, after `sent` bytes of its response's body."""
        entries = self._entries
        if not entries:
            self._time = time.strftime("%d/%b/%Y:%H:%M:%S +0000", time.gmtime()).encode()
            asyncio.get_running_loop().call_later(FLUSH_S, self._flush)
        entries.append((peer, line, host[:HOST_BYTES_MAX], status, sent, service, replica, took_s, request_id))
        if len(entries) >= BATCH_LINES_MAX:
            self._flush()

    def close(self) -> None:
        """Write the rest, unless the output is stuck."""
        self._flush()
        self._batches.put(b"")
        self._thread.join(CLOSE_S)

    def _flush(self) -> None:
        entries, self._entries = self._entries, []
        if self._queued_bytes - self._written_bytes > WAITING_BYTES_MAX:
            self._dropped += len(entries)
            return
        lines = list(_formatted(entries, self._time))
        if self._dropped:
            lines.insert(0, b"# %d%b, because its output was too slow\n" % (self._dropped, DROPPED.encode()))
            self._dropped = 0
        if batch := b"".join(lines):
            self._queued_bytes += len(batch)
            self._batches.put(batch)

    def _keep_writing(self) -> None:
        is_failing = False
        while batch := self._batches.get():
            try:
                self._write(batch)
                is_failing = False
            except OSError as error:
                if not is_failing:
                    log.warning("cannot write the access log, so its lines are dropped: %s", error.strerror)
                is_failing = True
            self._written_bytes += len(batch)

    def _write(self, batch: bytes) -> None:
        while batch:
            try:
                batch = batch[os.write(self._descriptor, batch) :]
            except BlockingIOError:
                select.select([], [self._descriptor], [])
