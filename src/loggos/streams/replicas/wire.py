"""What brokers say to each other: frames as between nodes (node/wire.py), over a connection from each to each other one.

    HELLO      JSON; first, from who leads partitions of which the other has replicas
    WELCOME    JSON; the answer, and again whenever the follower's disk gets full or has room again, or its part
               another epoch
    OPEN       partition, the leader's log: start i64, end i64, how far it is safe i64, and its epochs (number i32, first offset
               i64)
    OPENED     partition, end i64: so far the follower has the same, on its disk; the rest of its own is cut
    RECORDS    partition, the offset i64 that these follow, how far the log is safe i64, batches
    FLUSHED    how many frames of RECORDS are on the follower's disk u64
    REFUSED    partition, end i64: records came that the follower cannot take; none of them counts before it is opened anew

A partition is its topic's id, its number i32 and the leader epoch i32 under which this is said. Whoever knows a newer one
refuses; whoever knows only an older one waits until the log has told it.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from enum import IntEnum
from typing import Final, NamedTuple

import msgspec

from loggos.base.errors import PeerError
from loggos.base.interfaces import Buffer
from loggos.streams.replicas.rules import LeaderEpoch
from loggos.streams.topics.records import PartitionKey

PROTOCOL: Final = 1
_PARTITION: Final = struct.Struct(">16sii")
_END: Final = struct.Struct(">q")
_RANGE: Final = struct.Struct(">qqq")
_FOLLOWS: Final = struct.Struct(">qq")
_EPOCH: Final = struct.Struct(">iq")
COUNT: Final = struct.Struct(">Q")


class ReplicaFrame(IntEnum):
    HELLO = 1
    WELCOME = 2
    OPEN = 3
    OPENED = 4
    RECORDS = 5
    FLUSHED = 6
    REFUSED = 7


class BrokerHello(msgspec.Struct, frozen=True):
    """`directory`: what the sender's data lie in. `is_full`: it can write nothing there for the moment. `part`: the epoch of its
    part, 0 while it has none. `starts_inside_batches`: its replicas accept a log start offset that is inside a batch; those of
    release 0.1 do not."""

    protocol: int
    cell: str
    node: int
    directory: int
    is_full: bool = False
    part: int = 0
    starts_inside_batches: bool = False


class PartitionId(NamedTuple):
    """A partition in one leader epoch."""

    key: PartitionKey
    epoch: int

    def packed(self) -> bytes:
        return _PARTITION.pack(*self.key, self.epoch)


class LeaderLog(NamedTuple):
    """What the leader has. `safe`: its watermark."""

    start: int
    end: int
    safe: int
    epochs: tuple[LeaderEpoch, ...]


def decode_hello(body: Buffer) -> BrokerHello:
    try:
        return msgspec.json.decode(body, type=BrokerHello)
    except msgspec.MsgspecError as error:
        raise PeerError(f"a broker's hello that cannot be read: {error}") from None


def decode_partition(body: Buffer) -> tuple[PartitionId, memoryview]:
    """The partition that a frame is about, and what follows."""
    if len(body) < _PARTITION.size:
        raise PeerError("a broker's frame without a partition")
    topic, number, epoch = _PARTITION.unpack_from(body)
    return PartitionId((topic, number), epoch), memoryview(body)[_PARTITION.size :]


def encode_end(end: int) -> bytes:
    return _END.pack(end)


def decode_end(rest: Buffer) -> int:
    return int(_unpack(_END, rest)[0])


def encode_follows(follows: int, safe: int) -> bytes:
    return _FOLLOWS.pack(follows, safe)


def decode_follows(rest: memoryview) -> tuple[int, int, memoryview]:
    """What the batches follow, how far the log is safe, and the batches."""
    follows, safe = _unpack(_FOLLOWS, rest[: _FOLLOWS.size])
    return follows, safe, rest[_FOLLOWS.size :]


def encode_leader_log(start: int, end: int, safe: int, epochs: Sequence[LeaderEpoch]) -> bytes:
    return _RANGE.pack(start, end, safe) + b"".join([_EPOCH.pack(*epoch) for epoch in epochs])


def decode_leader_log(rest: memoryview) -> LeaderLog:
    start, end, safe = _unpack(_RANGE, rest[: _RANGE.size])
    epochs = rest[_RANGE.size :]
    if len(epochs) % _EPOCH.size:
        raise PeerError("a broker's epochs are cut off")
    return LeaderLog(start, end, safe, tuple([LeaderEpoch(*each) for each in _EPOCH.iter_unpack(epochs)]))


def decode_count(body: Buffer) -> int:
    return int(_unpack(COUNT, body)[0])


def _unpack(layout: struct.Struct, data: Buffer) -> tuple[int, ...]:
    if len(data) != layout.size:
        raise PeerError(f"a broker sent {len(data)} bytes where {layout.size} belong")
    return layout.unpack(data)
