"""The load of the failover benchmark: writers that retry forever, and report the gaps between their acknowledgements.

It runs as a subprocess, reads a `WritersSpec` as JSON from stdin, and writes until stdin closes. It prints one JSON event per
line:

- "ready" at the start, and "result" at the end;
- "gap" when no writer was acknowledged for more than `gap_ms`, with times on the machine-wide monotonic clock;
- "beat" several times per second, with the time of the latest acknowledgement.

Each writer has its own session and znode, and sends one setData at a time. After a lost connection, an error or `silence_s`
without a reply, it immediately moves to the next server with its session and last zxid. It sleeps for `PAUSE_S` after all servers
have failed in a row.

Half of the writers go through the servers in reverse order, because real ZooKeeper clients each have their own order. With a
single order, every fault would bunch the writers together, until all of them moved to the hung server at once.

Each acknowledgement carries the znode's version. A version that has not increased means a lost write. One that has increased by
more than the number of writes sent means a duplicated write. Both are counted.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Final, cast

import msgspec

from loggos.bench import wire
from loggos.bench.loadgen import make_value
from loggos.bench.worker import Emit, serve

PAUSE_S: Final = 0.01
PROGRESS_INTERVAL_S: Final = 0.1
SESSION_MS: Final = 20_000


class WritersSpec(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of the failover benchmark's writing clients.

    A pause between acknowledgements that exceeds `gap_ms` is reported. A client changes servers after `silence_s` without a
    reply.
    """

    addresses: tuple[wire.Address, ...]
    writers: int = 8
    value_bytes: int = 100
    root: str = "/failover"
    gap_ms: float = 10.0
    silence_s: float = 1.0


class Tally:
    """The counts of successes and failures of all the failover benchmark's ZooKeeper clients, and their last write's time."""

    def __init__(self, spec: WritersSpec, emit: Emit) -> None:
        self.emit = emit
        self.gap_s = spec.gap_ms / 1000
        self.last = time.monotonic()
        self.acknowledged = self.reconnects = self.expired = self.lost = self.repeated = 0
        self.errors: dict[str, int] = {}

    def acknowledge(self, now: float) -> None:
        """Count a znode write that the cluster acknowledged at the time `now`.

        If no client had an acknowledgement for longer than the configured threshold, the outage is reported as a "gap" event.
        """
        if now - self.last > self.gap_s:
            self.emit({"event": "gap", "start": self.last, "end": now})
        self.last = now
        self.acknowledged += 1

    def error(self, code: int) -> None:
        """Count a failed znode write under its ZooKeeper error code."""
        self.errors[str(code)] = self.errors.get(str(code), 0) + 1

    def result(self) -> dict[str, Any]:
        """Return the final "result" event: the counts of acknowledged, lost and duplicated writes, reconnects and errors."""
        return {
            "event": "result",
            "acknowledged": self.acknowledged,
            "reconnects": self.reconnects,
            "sessions_expired": self.expired,
            "acknowledged_writes_lost": self.lost,
            "writes_done_twice": self.repeated,
            "errors": self.errors,
        }


class WriterConnection(asyncio.Protocol):
    """One TCP connection of a benchmark client to a ZooKeeper server. It passes each complete reply to that client."""

    def __init__(self, writer: Writer) -> None:
        self.writer = writer
        self.rest = b""
        self.has_session = False
        self.closed: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        writer = self.writer
        self.transport.write(wire.connect_request(SESSION_MS, writer.session, writer.password, writer.zxid))

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.closed.done():
            self.closed.set_result(None)

    def data_received(self, data: bytes) -> None:
        data = self.rest + data
        while len(data) >= 4:
            size = 4 + wire.FRAME_HEAD.unpack_from(data)[0]
            if len(data) < size:
                break
            frame = data[:size]
            data = data[size:]
            if self.has_session:
                self.writer.on_reply(self, frame)
            else:
                self.has_session = self.writer.on_connect_reply(self, frame)
        self.rest = data


class Writer:
    """A ZooKeeper client that repeats setData on its own znode, and remembers the znode's last acknowledged version."""

    def __init__(self, spec: WritersSpec, number: int, tally: Tally) -> None:
        self.spec = spec
        self.tally = tally
        self.server = number % len(spec.addresses)
        self.step = 1 if number // len(spec.addresses) % 2 == 0 else -1  # its direction through the server list
        path = f"{spec.root}/w{number:02d}".encode()
        setup_session = wire.Session(spec.addresses[self.server])
        setup_session.ensure(spec.root.encode())
        setup_session.ensure(path)
        setup_session.close()
        self.body = wire.set_data(path, make_value(spec.value_bytes))
        self.session = 0
        self.password = wire.NO_PASSWORD
        self.zxid = 0
        self.xid = self.version = self.unacknowledged = 0  # unacknowledged: writes sent since the last acknowledgement
        self.last_sent_at = 0.0

    def on_connect_reply(self, link: WriterConnection, frame: bytes) -> bool:
        """Handle ZooKeeper's ConnectResponse `frame`, and start sending setData requests on the connection `link`.

        If the session has expired, close the connection and return False.
        """
        _, _, timeout_ms, session, _, password = wire.CONNECT_REPLY.unpack_from(frame)
        if timeout_ms <= 0:
            self.tally.expired += 1
            self.session = 0
            self.password = wire.NO_PASSWORD
            link.transport.close()
            return False
        self.session = session
        self.password = password
        self.write(link)
        return True

    def write(self, link: WriterConnection) -> None:
        """Send the next setData request for this client's znode on the connection `link`."""
        self.xid += 1
        self.unacknowledged += 1
        self.last_sent_at = time.monotonic()
        link.transport.write(wire.request(self.xid, wire.OP_SET_DATA, self.body))

    def on_reply(self, link: WriterConnection, frame: bytes) -> None:
        """Check and count the setData reply `frame`, and send the next request. An error closes the connection `link`."""
        _, xid, zxid, err = wire.REPLY_HEAD.unpack_from(frame)
        self.zxid = max(self.zxid, zxid)
        if xid != self.xid or err or len(frame) != wire.SET_DATA_REPLY_BYTES:
            self.tally.error(err)
            link.transport.close()
            return
        self.check_version(wire.SET_DATA_REPLY.unpack(frame)[4])
        self.tally.acknowledge(time.monotonic())
        self.write(link)

    def check_version(self, version: int) -> None:
        """Count a lost write if the znode's version has not risen, or a duplicate if it rose by more than the writes sent."""
        if version <= self.version:
            self.tally.lost += 1
        elif version > self.version + self.unacknowledged:
            self.tally.repeated += 1
        self.version = version
        self.unacknowledged = 0

    async def run(self) -> None:
        """Send setData requests until cancelled, moving to the next ZooKeeper server after each failure."""
        failures = 0
        while True:
            before = self.version
            await self.run_connection()
            self.tally.reconnects += 1
            self.server = (self.server + self.step) % len(self.spec.addresses)
            failures = failures + 1 if before == self.version else 0
            if failures and failures % len(self.spec.addresses) == 0:
                await asyncio.sleep(PAUSE_S)

    async def run_connection(self) -> None:
        """Connect to one ZooKeeper server and send setData requests, until the connection breaks or a reply times out."""
        loop = asyncio.get_running_loop()
        host, port = self.spec.addresses[self.server]
        self.last_sent_at = time.monotonic()
        try:
            connecting = loop.create_connection(lambda: WriterConnection(self), host, port)
            transport, link = await asyncio.wait_for(connecting, self.spec.silence_s)
        except (OSError, TimeoutError):
            return
        try:
            while not link.closed.done():
                left = self.last_sent_at + self.spec.silence_s - time.monotonic()
                if left <= 0:
                    return
                await asyncio.wait([link.closed], timeout=left)
        finally:
            transport.abort()


async def report_progress(tally: Tally) -> None:
    """Report the time of the latest acknowledged write to the parent process periodically, until cancelled."""
    while True:
        await asyncio.sleep(PROGRESS_INTERVAL_S)
        tally.emit({"event": "beat", "last": tally.last})


async def write_until_closed(spec: WritersSpec, emit: Emit, closed: asyncio.Event) -> None:
    """Run the ZooKeeper clients that `spec` describes, which write continuously until `closed` is set.

    `emit` is called with progress events, with each long gap between acknowledged writes, and finally with the write counts.
    """
    tally = Tally(spec, emit)
    await run_writers([Writer(spec, number, tally).run for number in range(spec.writers)], tally, closed)


async def run_writers(writers: Sequence[Callable[[], Coroutine[Any, Any, None]]], tally: Tally, closed: asyncio.Event) -> None:
    """Run writers that count their acknowledgements in `tally` until `closed` is set, and emit the events of the run."""
    tally.last = time.monotonic()
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(writer(), name=f"writer {number}") for number, writer in enumerate(writers)]
        tally.emit({"event": "ready"})
        tasks.append(group.create_task(report_progress(tally), name="beat"))
        await closed.wait()
        for task in tasks:
            task.cancel()
    tally.emit(tally.result())


if __name__ == "__main__":
    serve(WritersSpec, write_until_closed)
