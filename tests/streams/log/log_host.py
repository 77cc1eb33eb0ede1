"""A simulated host that keeps partition logs across restarts, and batches to append to them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any

from crc32c import crc32c

from loggos.base.errors import DamageError
from loggos.base.interfaces import Environment
from loggos.base.limits import STREAMS_JOURNAL_BYTES
from loggos.sim.environment.hosts import SimEnvironment
from loggos.streams.log.batch_header import HEADER, HEADER_BYTES, MAGIC, BatchHeader, batches, header
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.store import STREAMS_RECENT_BYTES, PartitionStore
from loggos.streams.replicas.partition import LocalReplica
from loggos.streams.replicas.wire import PROTOCOL, BrokerHello
from loggos.streams.topics.commands import Topics
from loggos.streams.topics.table_rows import PartitionKey

TOPIC = bytes(range(16))
Program = Callable[[PartitionStore], Coroutine[Any, Any, Any]]
_CHECKED_AT = 21
NOON_MS = 1_700_000_000_000


def batch(
    base: int, payload: bytes = b"", *, epoch: int = 1, records: int = 1, time_ms: int = 0, producer: int = -1, sequence: int = -1
) -> bytes:
    """Return a record batch in its stored format. `payload` can be any bytes, because the log does not parse records."""
    size = HEADER_BYTES + len(payload)
    fields = (0, records - 1, time_ms, time_ms, producer, 0 if producer >= 0 else -1, sequence, records)
    whole = bytearray(HEADER.pack(base, size - 12, epoch, MAGIC, 0, *fields) + payload)
    whole[17:21] = crc32c(whole[_CHECKED_AT:]).to_bytes(4, "big")
    return bytes(whole)


def append(log: PartitionLog, payload: bytes = b"", **fields: int) -> bytes:
    """Append a batch to the log, and return the batch's bytes."""
    whole = batch(log.end, payload, **fields)
    log.append(memoryview(whole), header(whole))
    return whole


async def flushed(log: PartitionLog, end: int | None = None) -> None:
    """Wait until the log is durable up to an offset, by default its end."""
    moved = asyncio.Event()
    log.on_flushed = moved.set
    while log.flushed < (log.end if end is None else end):
        await moved.wait()
        moved.clear()


async def on_disk(log: PartitionLog, offset: int | None = None, size_max: int = 1_000) -> list[bytes]:
    """Return all flushed batches from `offset`, by default from the start of the log.

    Each read requests `size_max` bytes from the files, and falls back to the cache if the files return nothing.
    """
    found, offset = list[bytes](), log.start if offset is None else offset
    while offset < log.flushed:
        read = await log.read(offset, size_max, log.flushed)
        if not read.chunks:
            read = log.read_cached(offset, size_max, log.flushed) or read
        assert read.chunks, f"nothing at {offset} of {log.flushed}"
        whole = b"".join(read.chunks)
        found += [whole[at : at + each.size] for at, each in batches(whole)]
        offset = read.end
    return found


def bases(chunks: list[Any]) -> list[int]:
    """Return the base offsets of the batches that were read."""
    found: list[BatchHeader] = [each for _, each in batches(b"".join(chunks))]
    return [each.base for each in found]


class LogHost:
    """A simulated host whose partition store keeps its files from one `run` to the next.

    Each `run` is one process, which ends with a kill, or with a power cut if `survival` is given (see sim/environment/disk.py).
    `STORE` is the real store, or one with a planted bug.
    """

    STORE: type[PartitionStore] = PartitionStore

    def __init__(
        self, env: SimEnvironment, journal_bytes: int = STREAMS_JOURNAL_BYTES, recent_bytes: int = STREAMS_RECENT_BYTES
    ) -> None:
        self.recent_bytes = recent_bytes
        self.journal_bytes = journal_bytes
        self.env = env
        self.host = env.host("one")

    def run(self, program: Program, *, survival: str | None = None, after_s: float | None = None) -> Any:
        """Open the store, run `program` on it, and return the result. With `after_s`, interrupt the program after that time."""
        results: list[Any] = []

        async def main(ports: Environment) -> None:
            store = self.STORE(ports, self.journal_bytes, self.recent_bytes)
            await store.open()
            results.append(await program(store))

        async def scenario() -> None:
            await asyncio.wait([self.host.start(main)], timeout=60 if after_s is None else after_s)
            if survival is None:
                self.host.crash()
            else:
                self.host.power_cut(survival)

        self.env.run(scenario())
        for failure in self.env.failures:
            raise failure.error
        assert results or after_s is not None, "the program did not end within 60 s"
        return results[0] if results else None

    def repair(self) -> str:
        """Open the store, and truncate it at any damage. Return a short description of the damage, or "" if there is none."""
        found = list[str]()

        async def main(ports: Environment) -> None:
            store = self.STORE(ports, self.journal_bytes, self.recent_bytes)
            try:
                await store.open()
            except DamageError as damage:
                found.append(damage.why.partition(",")[0].partition(";")[0])
                await store.truncate_damaged()

        async def scenario() -> None:
            await asyncio.wait([self.host.start(main)], timeout=60)
            self.host.power_cut("none")

        self.env.run(scenario())
        return "".join(found)


class ManualClock:
    """A clock that only the test advances."""

    now_ms = NOON_MS

    def monotonic(self) -> float:
        return 0.0

    def wall_ms(self) -> int:
        return self.now_ms


class FakeBrokerContext:
    """The context of a broker that has no peers."""

    links: dict[int, Any] = {}
    full_nodes: tuple[int, ...] = ()

    def __init__(self, node: int = 1) -> None:
        self.node, self.clock = node, ManualClock()
        self.topics = Topics()
        self.partitions: dict[PartitionKey, LocalReplica] = {}

    def hello(self) -> BrokerHello:
        return BrokerHello(PROTOCOL, "cell", self.node, 1)

    def check_peer(self, hello: BrokerHello) -> None:
        pass

    def fenced_epoch(self, node: int) -> int:
        return 0

    def propose(self, command: object, answer: object) -> None:
        pass

    def read_barrier(self, then: Callable[[bool], None]) -> None:
        then(True)

    def feed_soon(self, partition: LocalReplica) -> None:
        asyncio.get_running_loop().call_soon(partition.feed)


def payload(random: Random, size_max: int = 300) -> bytes:
    return random.randbytes(random.randrange(size_max))
