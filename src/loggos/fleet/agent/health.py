"""Decides whether a running task is ready. The network is reached through a `Probe`, which the simulator replaces."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Callable
from typing import Final, Protocol
from urllib.parse import quote

from loggos.base.addresses import join_address
from loggos.fleet.workloads import READY_TCP

STAYED_UP_S: Final = 1.0  # a service without a check is ready after this time, so that one that fails at once never is
PROBE_TIMEOUT_S: Final = 2.0
FIRST_PAUSE_S: Final = 0.05  # between the first probes of a start; it grows to UNREADY_PAUSE_S
PAUSE_GROWTH: Final = 1.25
UNREADY_PAUSE_S: Final = 1.0
READY_PAUSE_S: Final = 2.0
FAILURES_MAX: Final = 3  # probes in a row that a ready task must fail to be unpublished
_RESPONSE_BYTES_MAX: Final = 64 << 10  # read before closing, so that the task does not log a reset for each probe
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.[01] (\d{3})")


class Probe(Protocol):
    """The interface of one health check of a task on this node."""

    async def problem(self, port: int, ready: str) -> str:
        """Return why the task at `port` fails the check `ready`, which is READY_TCP or an HTTP path, or "" if it passes."""
        ...


class NetworkProbe:
    """Checks tasks at the address `host`, without TLS. An HTTP check passes with a status from 200 to 399."""

    def __init__(self, host: str) -> None:
        self._host = host

    async def problem(self, port: int, ready: str) -> str:
        address = join_address(self._host, port)
        try:
            async with asyncio.timeout(PROBE_TIMEOUT_S):
                reader, writer = await asyncio.open_connection(self._host, port)
                try:
                    return "" if ready == READY_TCP else await _http_problem(reader, writer, address, ready)
                finally:
                    writer.transport.abort()
        except TimeoutError:
            return f"{address} did not answer within {PROBE_TIMEOUT_S:g} s"
        except ConnectionRefusedError:
            return f"nothing listens at {address}: listen on $LOGGOS_HOST and $PORT"
        except OSError as error:
            return f"cannot reach {address}: {os.strerror(error.errno) if error.errno else error}"


async def _http_problem(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, address: str, path: str) -> str:
    target = quote(path, safe="/?&=%:+,;@")
    writer.write(f"GET {target} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: loggos-health\r\nConnection: close\r\n\r\n".encode())
    response = b""
    while not _is_complete(response) and (piece := await reader.read(_RESPONSE_BYTES_MAX)):
        response += piece
    status = _STATUS_LINE.match(response)
    if status is None:
        return f"GET {path} got no HTTP response"
    return "" if 200 <= int(status[1]) < 400 else f"GET {path} returned {int(status[1])}"


def _is_complete(response: bytes) -> bool:
    """Return whether enough of a response has arrived: its head, and its body if the head gives the length."""
    head, end_of_head, body = response.partition(b"\r\n\r\n")
    length = re.search(rb"(?im)^content-length: *(\d{1,18})", head)
    return len(response) >= _RESPONSE_BYTES_MAX or (bool(end_of_head) and (length is None or len(body) >= int(length[1])))


class HealthCheck:
    """Follows the readiness of one start of a task's command, and calls `on_change` when `is_ready` or `problem` changes.

    An agent that adopts a task begins with what the log says, so that its restart unpublishes nothing.
    """

    def __init__(self, probe: Probe, port: int, ready: str, on_change: Callable[[], None], is_ready: bool, problem: str) -> None:
        self._probe = probe
        self._port = port
        self._ready = ready
        self._on_change = on_change
        self.is_ready = is_ready
        self.problem = problem

    async def run(self) -> None:
        """Check the task until cancelled. Without a check, return once it has stayed up for a moment."""
        if not self._ready:
            await asyncio.sleep(STAYED_UP_S)
            self._set("")
            return
        pause_s = FIRST_PAUSE_S
        failures = 0
        while True:
            problem = await self._probe.problem(self._port, self._ready)
            failures = failures + 1 if problem else 0
            is_starting = pause_s < UNREADY_PAUSE_S / 4 and not self.is_ready  # such failures are not worth an entry on the log
            if not problem or (failures >= FAILURES_MAX and not is_starting):
                self._set(problem)
            pause_s = UNREADY_PAUSE_S if self.is_ready else min(pause_s * PAUSE_GROWTH, UNREADY_PAUSE_S)
            await asyncio.sleep(pause_s if problem else READY_PAUSE_S)

    def _set(self, problem: str) -> None:
        if (self.is_ready, self.problem) != (not problem, problem):
            self.is_ready = not problem
            self.problem = problem
            self._on_change()
