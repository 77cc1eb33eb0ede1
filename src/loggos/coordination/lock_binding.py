"""Locks that other services tie their work to: the command BIND, and what other machines hear of coordination (base/events.py).

Only coordination can say that a lock is gone already, so who wants to bind something to one asks here; the others hear at the
same index that it is bound, and later that its node is gone. What was bound they remember themselves, by the lock's token.
"""

from __future__ import annotations

import struct
from collections.abc import Collection, Iterator
from typing import Final

from loggos.base.errors import FrameError
from loggos.base.events import Event, EventType, LockBound, LockReleased, SessionEnded
from loggos.base.ids import Stamps
from loggos.base.limits import LOCK_QUEUE_MAX
from loggos.coordination.commands import BIND_LEVEL, DELETED, Outcome, decode_bind
from loggos.coordination.tree import Tree
from loggos.coordination.zookeeper.codec import MARSHALLING_ERROR, NO_NODE, OK, UNIMPLEMENTED

MAKES: Final = (LockBound, LockReleased, SessionEnded)


class BindOutcome(Outcome):
    """Of a BIND that succeeded."""

    __slots__ = ("event",)

    def __init__(self, event: LockBound) -> None:
        super().__init__([OK])
        self.event = event


def bind(tree: Tree, stamps: Stamps, command: bytes) -> Outcome:
    """One operation: NoNode unless the very node is there that the command names, or is the oldest of those that queue under it:
    for a lock's path stays, and each holder has a node of his own there. (Their order in the tree says nothing: no snapshot keeps
    it.)"""
    if stamps.level < BIND_LEVEL:
        return Outcome([], refused=UNIMPLEMENTED)  # as a release answers that does not know the command
    try:
        event = decode_bind(command)
    except FrameError:
        return Outcome([], refused=MARSHALLING_ERROR)
    node = tree.nodes.get(event.path)
    queue = node.children or () if node is not None else ()
    oldest = min([tree.nodes[path].czxid for path in queue], default=None) if len(queue) <= LOCK_QUEUE_MAX else None
    is_held = node is not None and event.czxid in (node.czxid, oldest)
    return BindOutcome(event) if is_held else Outcome([NO_NODE])


def events(outcome: Outcome, kinds: Collection[EventType]) -> Iterator[Event]:
    """What a command with this outcome makes of these kinds: nodes that are gone, in order, then sessions that ended."""
    if isinstance(outcome, BindOutcome) and LockBound in kinds:
        yield outcome.event
    if outcome.events and LockReleased in kinds:
        for event in outcome.events:
            if event.kind == DELETED:
                yield LockReleased(event.path, event.czxid)
    if outcome.ended and SessionEnded in kinds:
        for session in outcome.ended:
            yield SessionEnded(session)


class ResultCodesCodec:
    """How outcomes cross to processes that bind to locks and have no copy of the tree: codes alone (node/remote/codec.py)."""

    def encode(self, outcome: Outcome, replies: bool) -> bytes:
        return struct.pack(f">{len(outcome.codes)}i", *outcome.codes)

    def decode(self, data: bytes) -> Outcome:
        return Outcome(list(struct.unpack(f">{len(data) // 4}i", data)))
