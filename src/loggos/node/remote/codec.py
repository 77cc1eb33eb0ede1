"""What the cell's process and a process that follows its log say to each other. Sans-IO.

Frames are those of the peer protocol (node/wire.py) with types of their own. The remote opens and asks:

    OPEN       JSON; first, once: version, cell, name, which machines it follows and how, how far it has seen the log
    PROPOSE    epoch u32 (BEGINs and INTERRUPTEDs seen on this connection), urgency u8 (base/interfaces.py), then runs (node/batch.py;
               their origin and epoch do not count)
    BARRIER    context u32
    TELL       node u8, machine u8, then a note for the twins of this service there

The cell answers and tells, all in log order on one stream:

    WELCOME    JSON: version, connection number, node, credit in bytes
    BEGIN      index i64, wall_ms i64, cell_ms i64, level u8: the state of all its machines as of this index follows
    CHUNK      machine u8, then a slice of its state; batches and news may come in between, and count only after END
    END        -
    BATCH      wall_ms i64, cell_ms i64, level u8, index i64, done u8, then items; without `done` more of the same batch follows
    item       kind u8, owner u32 (the connection that proposed it, 0: another), its urgency u8, machine u8, index i64 (of its
               last operation), operations u32, command length u32, outcome length u32, command, outcome. Kinds: a command; an
               event that the machine heard (base/events.py), in the place of the outcome; a command that came after its end
    INTERRUPTED  -
    LEADER     leader u8, is this node u8, cell_ms i64
    NOTE       machine u8, sender u8, then the note
    BARRIER_DONE context u32, index i64: met once this process's own copy has come so far (-1: not learned in time)
    REFUSED    is it final u8, then text: why the connection is closed
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import msgspec

from loggos.base.errors import PeerError
from loggos.base.ids import Index, Stamps
from loggos.base.interfaces import Buffer

PROTOCOL: Final = 4
PROPOSE: Final = struct.Struct(">IB")  # epoch, urgency
CONTEXT: Final = struct.Struct(">I")
POSITION: Final = struct.Struct(">qqqB")  # index, wall_ms, cell_ms, level
BATCH_HEAD: Final = struct.Struct(">qqBqB")  # wall_ms, cell_ms, level, index, done
ITEM_HEAD: Final = struct.Struct(">BIBBqIII")  # kind, owner, urgency, machine, index, operations, command length, outcome length
LEADER: Final = struct.Struct(">BBq")
GRANT: Final = struct.Struct(">Iq")


class RemoteFrameType(IntEnum):
    OPEN = 1
    PROPOSE = 2
    BARRIER = 3
    SEND_TO_PEER = 4
    WELCOME = 16
    BEGIN = 17
    CHUNK = 18
    END = 19
    BATCH = 20
    INTERRUPTED = 21
    LEADER = 22
    PEER_MESSAGE = 23
    BARRIER_DONE = 24
    REFUSED = 25


class ItemKind(IntEnum):
    COMMAND = 0
    EVENT = 1
    EXPIRED = 2


class Subscription(msgspec.Struct, frozen=True):
    """One machine that a process follows."""

    machine: int
    state: bool  # a snapshot of it first
    replies: bool  # it encodes replies for what this process proposed
    hears: tuple[str, ...]  # the kinds of events that the process's copy hears (base/events.py, `signature`), sorted


class OpenRequest(msgspec.Struct, frozen=True):
    """Who follows, and what it wants."""

    protocol: int
    cell: str
    name: str  # for people
    machines: tuple[Subscription, ...]
    seen: int  # the index that its copies have reached: nothing older is told


class Welcome(msgspec.Struct, frozen=True):
    protocol: int
    connection: int  # from 1
    node: int
    credit_bytes: int  # what this process may have proposed and not yet seen applied


class OutcomeCodec(Protocol):
    """How one machine's outcomes cross; given by its service. `decode(encode(x, True))` has x's codes, and what followers use;
    without `replies` it has none, as if nobody had waited for them."""

    def encode(self, outcome: Any, replies: bool) -> bytes: ...

    def decode(self, data: bytes) -> Any: ...


class BatchItem(NamedTuple):
    """One applied command, or an event."""

    kind: int
    owner: int
    priority: int
    machine: int
    last: Index  # of its operations
    operations: int
    command: bytes
    outcome: bytes


class AppliedBatch(NamedTuple):
    stamps: Stamps
    applied: Index  # as far as the log is, after it
    is_done: bool
    items: list[BatchItem]


S = TypeVar("S", OpenRequest, Welcome)


def decode_greeting(body: bytes, kind: type[S]) -> S:
    """The JSON of an OPEN or WELCOME. PeerError: it cannot be read, or is of another version."""
    try:
        greeting = msgspec.json.decode(body, type=kind)
    except msgspec.MsgspecError as error:
        raise PeerError(f"a greeting that cannot be read: {error}") from None
    if greeting.protocol != PROTOCOL:
        raise PeerError(f"the other process speaks log protocol {greeting.protocol}, this one {PROTOCOL}: run one version")
    return greeting


def encode_item(item: BatchItem) -> list[Buffer]:
    head = ITEM_HEAD.pack(*item[:6], len(item.command), len(item.outcome))
    return [head, item.command, item.outcome]


def encode_batch_head(stamps: Stamps, index: Index, is_done: bool) -> bytes:
    return BATCH_HEAD.pack(*stamps, index, is_done)


def decode_batch(body: bytes) -> AppliedBatch:
    wall_ms, cluster_ms, level, index, done = unpack(BATCH_HEAD, body)
    return AppliedBatch(Stamps(wall_ms, cluster_ms, level), Index(index), bool(done), list(_items(body, BATCH_HEAD.size)))


def _items(body: bytes, offset: int) -> Iterator[BatchItem]:
    end = len(body)
    while offset < end:
        kind, owner, priority, machine, index, operations, command_size, outcome_size = unpack(ITEM_HEAD, body, offset)
        offset += ITEM_HEAD.size
        middle = offset + command_size
        if middle + outcome_size > end:
            raise PeerError(f"an item of {command_size} and {outcome_size} bytes passes its frame's end")
        command, outcome = body[offset:middle], body[middle : middle + outcome_size]
        yield BatchItem(kind, owner, priority, machine, Index(index), operations, command, outcome)
        offset = middle + outcome_size


def unpack(form: struct.Struct, body: bytes, offset: int = 0) -> tuple[Any, ...]:
    """PeerError where `struct` would raise its own."""
    if len(body) - offset < form.size:
        raise PeerError(f"a frame of {len(body)} bytes ends inside a field at byte {offset}")
    return form.unpack_from(body, offset)


def size_of(buffers: Iterable[Buffer]) -> int:
    return sum(len(buffer) for buffer in buffers)
