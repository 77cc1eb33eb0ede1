"""A minimal Kafka client that runs on a simulated host. Each connection has at most one request in flight."""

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
ANSWER_S: Final = 1.0  # the timeout for connecting, and for each response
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
        """Send a request, and return the decoded response.

        If the request times out or the connection breaks, close the connection and raise OSError.
        """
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
    """A Kafka client that keeps a connection to each broker. `nodes` maps broker ids to addresses."""

    def __init__(self, ports: Environment, nodes: Mapping[int, str]) -> None:
        self._ports, self.nodes = ports, nodes
        self._connections: dict[int, Connection] = {}

    async def request(self, node: int, name: str, message: Mapping[str, Any]) -> Any:
        """Send a request to broker `node`, connecting first if necessary, and return the decoded response.

        Raises OSError on a timeout or a connection failure. The outcome is then unknown: the broker may have executed the
        request.
        """
        connection = self._connections.pop(node, None)
        if connection is None or connection.transport.is_closing():
            async with asyncio.timeout(ANSWER_S):
                connection = Connection()
                await self._ports.network.connect(self.nodes[node], PORT, lambda: connection)
        answer = await connection.request(name, message)
        self._connections[node] = connection
        return answer

    async def leaders(self, node: int, topic: str) -> dict[int, tuple[int, int]]:
        """Return (leader id, leader epoch) for each partition of the topic, according to the metadata of broker `node`."""
        answer = await self.request(node, "Metadata", {"topics": [{"name": topic}], "allow_auto_topic_creation": False})
        return {each.partition_index: (each.leader_id, each.leader_epoch) for each in answer.topics[0].partitions}


class Read(NamedTuple):
    """A fetched record, with the leader epoch and producer id of its batch."""

    offset: int
    epoch: int
    producer: int
    value: bytes


def batch(values: list[bytes], now_ms: int, producer: tuple[int, int] = (-1, -1), sequence: int = -1) -> bytearray:
    """Encode a record batch as a producer would. `producer` is (id, epoch), and each value may have at most 50 bytes."""
    records = b"".join(
        bytes((2 * (len(value) + 6), 0, 0, 2 * at, 1, 2 * len(value))) + value + b"\0" for at, value in enumerate(values)
    )
    size, count = HEADER_BYTES + len(records), len(values)
    whole = bytearray(HEADER.pack(0, size - 12, 0, MAGIC, 0, 0, count - 1, now_ms, now_ms, *producer, sequence, count) + records)
    whole[17:21] = crc32c(memoryview(whole)[_CHECKED_AT:]).to_bytes(4, "big")
    return whole


def records_of(data: memoryview) -> Iterator[Read]:
    """Decode the records of fetched batches. They must have no keys or headers, and values of at most 50 bytes."""
    for at, each in batches(data):
        for record in records_in(data, each, each.size, at):
            value = bytes(record.whole).rpartition(b"\x01")[2]  # The value follows the key's length of -1, encoded as 0x01.
            yield Read(each.base + record.offset, each.epoch, each.producer, value[1:-1])
