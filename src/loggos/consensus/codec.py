"""The binary encoding of consensus messages, entries and memberships.

All integers are big-endian. A message is its kind (u8), followed by its fields in the order of types.py. A message with entries
ends with their count (u32) and the entries. An entry is its slot, ballot and origin (i64 each), kind (u8), payload length (u32)
and payload.

Every length is checked against the available bytes before anything is allocated. Input that is not exactly one well-formed
message raises PeerError, in linear time. A payload is copied at most once in each direction.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final

from loggos.base.errors import PeerError
from loggos.base.ids import NODE_ID_MAX, Ballot, Incarnation, NodeId, Slot
from loggos.consensus.types import (
    Accept,
    Accepted,
    Entry,
    EntryKind,
    Fetch,
    Heartbeat,
    HeartbeatReply,
    Learn,
    Membership,
    Message,
    Nack,
    Prepare,
    PreVote,
    PreVoteReply,
    Promise,
    ReadIndex,
    ReadIndexReply,
    Rejoin,
    Resign,
    SnapshotOffer,
    Voter,
)

Buffers = list[bytes]

ENTRY_HEADER: Final = struct.Struct(">qqqBI")
_COUNT: Final = struct.Struct(">I")
_KINDS: Final = {int(kind): kind for kind in EntryKind}
_REJOIN: Final = struct.Struct(">BQ")
_MEMBERSHIP: Final = struct.Struct(">BBB")
_VOTER: Final = struct.Struct(">BQq")
_LEARNER: Final = struct.Struct(">BQ")
_FIRST_MEMBERS: Final = 1  # the format of a membership that has never changed, which every release reads
_CHANGED_MEMBERS: Final = 2  # the same, followed by the version and the details
_VERSION: Final = struct.Struct(">q")
_CHANGE: Final = struct.Struct(">BI")  # a zero where a Rejoin has its node, and the length of the membership

# wire kind -> (message type, struct of its scalar fields, position of `entries` or None, whether slots are consecutive)
_LAYOUT: Final[dict[int, tuple[Any, struct.Struct, int | None, bool]]] = {
    1: (PreVote, struct.Struct(">qq"), None, False),
    2: (PreVoteReply, struct.Struct(">q?qBq"), None, False),
    3: (Prepare, struct.Struct(">qq"), None, False),
    4: (Promise, struct.Struct(">qqqqqq"), 2, False),
    5: (Accept, struct.Struct(">qq"), 1, True),
    6: (Accepted, struct.Struct(">qqqq"), None, False),
    7: (Nack, struct.Struct(">qq"), None, False),
    8: (Heartbeat, struct.Struct(">qqq?"), None, False),
    9: (HeartbeatReply, struct.Struct(">qqqq?"), None, False),
    10: (Fetch, struct.Struct(">q"), None, False),
    11: (Learn, struct.Struct(">q"), 0, True),
    12: (ReadIndex, struct.Struct(">q"), None, False),
    13: (ReadIndexReply, struct.Struct(">qq"), None, False),
    14: (SnapshotOffer, struct.Struct(">qq"), None, False),
    15: (Resign, struct.Struct(">q"), None, False),
}
_WIRE_KIND: Final[dict[type, int]] = {layout[0]: kind for kind, layout in _LAYOUT.items()}
# the offset of the boolean in PreVoteReply, Heartbeat and HeartbeatReply; only 0 and 1 are valid there
_BOOLEAN_AT: Final = {2: 9, 8: 25, 9: 33}
_READ_INDEX_REPLY: Final = 13  # the only message with a field that may be negative: slot -1


# --- entries -------------------------------------------------------------------------------------------------------------


def encode_entry_header(entry: Entry) -> bytes:
    """Return the header that precedes a log entry's payload: its slot, ballots, kind and payload length."""
    return ENTRY_HEADER.pack(entry.slot, entry.ballot, entry.origin, entry.kind, len(entry.payload))


def decode_entry(view: memoryview, offset: int) -> tuple[Entry, int]:
    """Return the entry at `offset` and the offset after it. Raises PeerError if it is truncated or invalid."""
    body = offset + ENTRY_HEADER.size
    if body > len(view):
        raise PeerError("truncated entry header")
    slot, ballot, origin, kind, size = ENTRY_HEADER.unpack_from(view, offset)
    end = body + size
    if end > len(view):
        raise PeerError(f"truncated entry: {size} bytes expected, {len(view) - body} present")
    if slot <= 0 or origin <= 0 or ballot < origin or kind not in _KINDS or (size and kind == EntryKind.NOOP):
        raise PeerError("entry with invalid fields")
    return Entry(Slot(slot), Ballot(ballot), Ballot(origin), _KINDS[kind], bytes(view[body:end])), end


def _decode_entries(view: memoryview, offset: int, consecutive: bool) -> tuple[Entry, ...]:
    if offset + _COUNT.size > len(view):
        raise PeerError("truncated entry count")
    (count,) = _COUNT.unpack_from(view, offset)
    offset += _COUNT.size
    if count * ENTRY_HEADER.size > len(view) - offset:
        raise PeerError(f"the message is too short for its {count} entries")
    entries: list[Entry] = []
    for _ in range(count):
        entry, offset = decode_entry(view, offset)
        entries.append(entry)
    if offset != len(view):
        raise PeerError("trailing bytes after the last entry of a message")
    for before, after in pairwise(entries):
        if after.slot <= before.slot or (consecutive and after.slot != before.slot + 1):
            raise PeerError("entries out of order")
    return tuple(entries)


# --- messages ------------------------------------------------------------------------------------------------------------


def encode_parts(message: Message) -> Buffers:
    """Encode a consensus message as a list of buffers to be written in order. Payloads are not copied."""
    kind = _WIRE_KIND[type(message)]
    _, layout, position, _ = _LAYOUT[kind]
    if position is None:
        return [bytes((kind,)) + layout.pack(*message)]
    fields = message[:position] + message[position + 1 :]
    entries: tuple[Entry, ...] = message[position]  # type: ignore[assignment]
    parts = [bytes((kind,)) + layout.pack(*fields) + _COUNT.pack(len(entries))]
    for entry in entries:
        parts.append(ENTRY_HEADER.pack(entry.slot, entry.ballot, entry.origin, entry.kind, len(entry.payload)))
        parts.append(entry.payload)
    return parts


def encode_message(message: Message) -> bytes:
    """Encode a message as one buffer."""
    parts = encode_parts(message)
    return parts[0] if len(parts) == 1 else b"".join(parts)


def decode_message(buffer: bytes | bytearray | memoryview) -> Message:
    """Decode a buffer that holds exactly one message. Raises PeerError otherwise."""
    view = memoryview(buffer)
    layout = _LAYOUT.get(view[0]) if len(view) else None
    if layout is None:
        raise PeerError("empty consensus message, or unknown message kind")
    make, fields, position, consecutive = layout
    end = 1 + fields.size
    if end > len(view) or (position is None and end != len(view)):
        raise PeerError(f"{make.__name__} message with the invalid length of {len(view)} bytes")
    values = fields.unpack_from(view, 1)
    if view[0] != _READ_INDEX_REPLY and min(values) < 0:
        raise PeerError(f"{make.__name__} message with a negative field")
    if view[0] in _BOOLEAN_AT and view[_BOOLEAN_AT[view[0]]] > 1:
        raise PeerError(f"{make.__name__} message with an invalid boolean")
    message: Message
    if position is None:
        message = make._make(values)
    else:
        entries = _decode_entries(view, end, consecutive)
        message = make._make((*values[:position], entries, *values[position:]))
    check = _CHECKS.get(make)
    if check is not None and not check(message):
        raise PeerError(f"{make.__name__} message with inconsistent fields")
    return message


def _promise_is_consistent(message: Promise) -> bool:
    if message.upto and message.upto < message.first:
        return False
    return all(entry.slot >= message.first and (not message.upto or entry.slot <= message.upto) for entry in message.entries)


_CHECKS: Final[dict[type, Callable[[Any], bool]]] = {
    Promise: _promise_is_consistent,
    Accept: lambda message: all(entry.ballot == message.ballot for entry in message.entries),
    Accepted: lambda message: 0 < message.first <= message.last,
    Learn: lambda message: not message.entries or message.entries[-1].slot <= message.chosen,
    Fetch: lambda message: message.first > 0,
    ReadIndexReply: lambda message: message.slot >= -1,
}


# --- membership ----------------------------------------------------------------------------------------------------------


def encode_rejoin(rejoin: Rejoin) -> bytes:
    """Encode the payload of the log entry that readmits a voter after it has lost its data."""
    return _REJOIN.pack(rejoin.node, rejoin.incarnation)


def decode_rejoin(payload: bytes) -> Rejoin:
    """Decode the payload of the log entry that readmits a voter after data loss. Raises PeerError on a wrong size."""
    if len(payload) != _REJOIN.size:
        raise PeerError(f"configuration entry with the invalid length of {len(payload)} bytes")
    node, incarnation = _REJOIN.unpack(payload)
    return Rejoin(NodeId(node), Incarnation(incarnation))


def is_change(payload: bytes) -> bool:
    """Return whether the payload of a CONFIG log entry sets the cluster's members. Otherwise it readmits a voter."""
    return payload[:1] == b"\0"


def encode_change(membership: Membership, batch: bytes) -> bytes:
    """Encode the payload of the log entry that sets the members. `batch` holds commands to apply in the same slot."""
    encoded = encode_membership(membership)
    return b"".join((_CHANGE.pack(0, len(encoded)), encoded, batch))


def decode_change(payload: bytes) -> tuple[Membership, bytes]:
    """Return the membership and the batch of commands in a log entry that sets the members. Raises PeerError if malformed."""
    if len(payload) < _CHANGE.size:
        raise PeerError("truncated membership change")
    end = _CHANGE.size + _CHANGE.unpack_from(payload)[1]
    return decode_membership(payload[_CHANGE.size : end]), payload[end:]


def batch_of(entry: Entry) -> bytes:
    """Return the batch of commands that the state machines apply for a chosen log entry, or b"" if it has none."""
    if entry.kind is EntryKind.DATA:
        return entry.payload
    return decode_change(entry.payload)[1] if is_change(entry.payload) else b""


def encode_membership(membership: Membership) -> bytes:
    """Encode the voters and learners for a snapshot. Nodes are sorted, so equal memberships have equal encodings."""
    layout = _CHANGED_MEMBERS if membership.version else _FIRST_MEMBERS
    parts = [_MEMBERSHIP.pack(layout, len(membership.voters), len(membership.learners))]
    parts += [_VOTER.pack(node, *membership.voters[node]) for node in sorted(membership.voters)]
    parts += [_LEARNER.pack(node, membership.learners[node]) for node in sorted(membership.learners)]
    if membership.version:
        parts += [_VERSION.pack(membership.version), membership.details]
    return b"".join(parts)


def decode_membership(buffer: bytes | bytearray | memoryview) -> Membership:
    """Decode a membership. Raises PeerError if it is malformed or has another version."""
    view = memoryview(buffer)
    if len(view) < _MEMBERSHIP.size:
        raise PeerError("truncated membership")
    layout, voters_count, learners_count = _MEMBERSHIP.unpack_from(view)
    size = _MEMBERSHIP.size + voters_count * _VOTER.size + learners_count * _LEARNER.size
    version = 0
    if layout == _CHANGED_MEMBERS and len(view) >= size + _VERSION.size:
        (version,) = _VERSION.unpack_from(view, size)
    if version <= 0 and (layout != _FIRST_MEMBERS or len(view) != size):
        raise PeerError(f"invalid membership: version {layout}, {len(view)} bytes")
    split = _MEMBERSHIP.size + voters_count * _VOTER.size
    voters = {
        NodeId(node): Voter(Incarnation(incarnation), Slot(vouches_from))
        for node, incarnation, vouches_from in _VOTER.iter_unpack(view[_MEMBERSHIP.size : split])
    }
    learners = {NodeId(node): Incarnation(incarnation) for node, incarnation in _LEARNER.iter_unpack(view[split:size])}
    nodes = [*voters, *learners]
    if len(set(nodes)) != voters_count + learners_count or any(not 0 < node <= NODE_ID_MAX for node in nodes):
        raise PeerError("invalid membership: it names a node twice, or node 0")
    return Membership(voters, learners, Slot(version), bytes(view[size + _VERSION.size :]))
