"""A small client of Kafka's protocol, as a program on a simulated host: one request at a time on each connection."""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple, cast

from crc32c import crc32c

from loggos.base.interfaces import Environment
from loggos.protocols.kafka.codec import reader, writer
from loggos.protocols.kafka.schema import messages
from loggos.streams.log.batch_header import HEADER, HEADER_BYTES, MAGIC, batches
from loggos.streams.log.record_codec import records_of as records_in

PORT: Final = 9092
ANSWER_S: Final = 1.0  # that a client waits
VERSIONS: Final = {
    "Metadata": 8, "CreateTopics": 4, "InitProducerId": 1, "Produce": 8, "Fetch": 11, "ListOffsets": 5, "Heartbeat": 3,
    "OffsetCommit": 7,
}  # fmt: skip
_HEAD: Final = struct.Struct(">ihhih")
_CHECKED_AT: Final = 21


def request_frame(name: str, message: Mapping[str, Any], correlation: int = 0) -> bytes:
    body = bytearray()
    writer(name, "request", VERSIONS[name])(body, message)
    return _HEAD.pack(_HEAD.size - 4 + len(body), messages()[name, "request"].key, VERSIONS[name], correlation, 0) + body


class Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self._answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._received = b""
        self._count = 0

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._received += data
        if len(self._received) >= 4 and len(self._received) == 4 + int.from_bytes(self._received[:4], "big"):
            whole, self._received = self._received, b""
            if not self._answer.done():
                self._answer.set_result(whole)

    def connection_lost(self, error: Exception | None) -> None:
        if not self._answer.done():
            self._answer.set_exception(ConnectionResetError())

    async def request(self, name: str, message: Mapping[str, Any]) -> Any:
        """OSError: there is no answer, and the connection is of no more use."""
        self._count += 1
        self._answer = asyncio.get_running_loop().create_future()
        self.transport.write(request_frame(name, message, self._count))
        try:
            whole = await asyncio.wait_for(self._answer, ANSWER_S)
        except OSError:
            self.transport.abort()
            raise
        assert int.from_bytes(whole[4:8], "big") == self._count
        return reader(name, "response", VERSIONS[name])(memoryview(whole)[8:])


class Client:
    """`nodes`: the brokers' addresses by their ids."""

    def __init__(self, ports: Environment, nodes: Mapping[int, str]) -> None:
        self._ports, self.nodes = ports, nodes
        self._connections: dict[int, Connection] = {}

    async def request(self, node: int, name: str, message: Mapping[str, Any]) -> Any:
        """OSError: it may have been done, and may not."""
        connection = self._connections.pop(node, None)
        if connection is None or connection.transport.is_closing():
            async with asyncio.timeout(ANSWER_S):
                connection = Connection()
                await self._ports.network.connect(self.nodes[node], PORT, lambda: connection)
        answer = await connection.request(name, message)
        self._connections[node] = connection
        return answer

    async def leaders(self, node: int, topic: str) -> dict[int, tuple[int, int]]:
        """Who leads each partition, and the leader epoch, as this node has it."""
        answer = await self.request(node, "Metadata", {"topics": [{"name": topic}], "allow_auto_topic_creation": False})
        return {each.partition_index: (each.leader_id, each.leader_epoch) for each in answer.topics[0].partitions}


class Read(NamedTuple):
    """One record. `producer`: its id."""

    offset: int
    epoch: int
    producer: int
    value: bytes


def batch(values: list[bytes], now_ms: int, producer: tuple[int, int] = (-1, -1), sequence: int = -1) -> bytearray:
    """As a producer sends it. Each value has at most 50 bytes."""
    records = b"".join(
        bytes((2 * (len(value) + 6), 0, 0, 2 * at, 1, 2 * len(value))) + value + b"\0" for at, value in enumerate(values)
    )
    size, count = HEADER_BYTES + len(records), len(values)
    whole = bytearray(HEADER.pack(0, size - 12, 0, MAGIC, 0, 0, count - 1, now_ms, now_ms, *producer, sequence, count) + records)
    whole[17:21] = crc32c(memoryview(whole)[_CHECKED_AT:]).to_bytes(4, "big")
    return whole


def records_of(data: memoryview) -> Iterator[Read]:
    """Records without keys and headers, of values with at most 50 bytes."""
    for at, each in batches(data):
        for record in records_in(data, each, each.size, at):
            value = bytes(record.whole).rpartition(b"\x01")[2]  # it follows the key's length, -1
            yield Read(each.base + record.offset, each.epoch, each.producer, value[1:-1])
