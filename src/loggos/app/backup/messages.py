"""What a backup client, a node's control process and its data process exchange during a backup."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import Annotated, Final

import msgspec

from loggos.base.errors import LoggosError

PIECE_BYTES: Final = 4 << 20  # the unit of reading and storing; one piece delays a control process by a few milliseconds
SOCKET: Final = "bak.sock"  # in the data directory; the data process listens there while a backup runs
CONSOLE: Final = "console"  # the name of the console's address among a registration's addresses
CHUNK_LENGTH: Final = struct.Struct(">I")  # precedes each chunk in a piece of the replicated state
VERSION: Final = struct.Struct(">Q")  # precedes the batches in the response to ReadBatches

Offset = Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]


class BackupError(LoggosError):
    """A backup cannot be taken, read or restored."""


class FrameType(IntEnum):
    """The frames (node/wire.py) between the two processes of a node: one request, and then its result or the reason it failed."""

    REQUEST = 1
    DONE = 2
    FAILED = 3


class Begun(msgspec.Struct, frozen=True):
    """A backup that has begun, as the node that keeps its copy of the replicated state describes it.

    `consoles` has the console address of each node with a live data process. `leaders` are the nodes that lead any of the
    `partitions`, and `offline` names some of the partitions without a leader.
    """

    name: str
    cluster: str
    node: int
    index: int
    wall_ms: int
    is_secured: bool
    state_pieces: int
    consoles: dict[int, str]
    partitions: int
    leaders: list[int]
    offline: list[str]


class DataRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, tag_field="read"):
    """A request to a data process, which serves it only while the named backup holds its lease."""

    backup: str


class ReadCuts(DataRequest, frozen=True, tag="cuts"):
    """Asks a node for the offset range to back up of each partition that it led when the backup began, as a MessagePack list."""


class ReadBatches(DataRequest, frozen=True, tag="batches"):
    """Asks for record batches from `offset` up to `until`, of a partition that the backup copies from `start` up to `end`."""

    topic: Annotated[bytes, msgspec.Meta(max_length=16)]
    number: Offset
    start: Offset
    end: Offset
    offset: Offset
    until: Offset


class ReadBlock(DataRequest, frozen=True, tag="block"):
    """Asks for a byte range of a block's file. The response is shorter if the node does not have all of it."""

    block: Offset
    offset: Annotated[int, msgspec.Meta(ge=0, lt=1 << 32)]
    size: Annotated[int, msgspec.Meta(gt=0, le=PIECE_BYTES)]


AnyDataRequest = ReadCuts | ReadBatches | ReadBlock


def state_chunks(piece: bytes) -> Iterator[bytes]:
    """Yield the snapshot chunks in one piece of the replicated state."""
    at = 0
    while at < len(piece):
        start = at + CHUNK_LENGTH.size
        at = start + CHUNK_LENGTH.unpack_from(piece, at)[0]
        yield piece[start:at]
