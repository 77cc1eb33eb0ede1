"""What one service hears of another: a few kinds of small records that cross the border between two machines on the log.

A machine never reads another one. What it must know of it, it hears: a machine says which kinds it makes and which it hears, and
the registry hands each event over at the index of the command that made it, in a fixed order (rule 17). An event cannot be
refused. Where nobody hears a kind, it is not made.

Events also cross the socket to processes that keep a copy of a machine. Their codec follows from their fields, and so does
`signature`, by which two releases find out that they do not mean the same. Knows no service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Union, get_type_hints

import msgspec


class Event(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The base of all events. An event's tag and field names are sent between processes, so they must never change."""


EventType = type[Event]


class LockBound(Event, frozen=True, tag="LockBound"):
    """A lock was bound: what `holder` does from now on may be tied to the node `czxid` at `path`, until that is gone."""

    path: bytes
    czxid: int  # the lock's token
    holder: bytes  # for whom, in the words of the service that asked


class LockReleased(Event, frozen=True, tag="LockGone"):
    """A node is gone, and with it the lock that it may have been."""

    path: bytes
    czxid: int


class SessionEnded(Event, frozen=True, tag="SessionEnded"):
    """A session was closed or has expired."""

    session: int


class RegistrationLive(Event, frozen=True, tag="PartLive"):
    """A part of a node serves from now on; `epoch`: what it was given when it registered. `directory`: of its data, a number."""

    node: int
    part: str
    epoch: int
    directory: int


class RegistrationDraining(Event, frozen=True, tag="PartDraining"):
    """A part is about to leave: give it nothing more, and take over what it has."""

    node: int
    part: str
    epoch: int


class RegistrationFenced(Event, frozen=True, tag="PartFenced"):
    """A part is gone, or counts as gone: whatever it says under this epoch is refused."""

    node: int
    part: str
    epoch: int


def signature(kind: EventType) -> str:
    """Name and fields: equal where two releases mean the same by it."""
    types = get_type_hints(kind)
    return f"{kind.__struct_config__.tag}({', '.join(f'{name}: {types[name].__name__}' for name in kind.__struct_fields__)})"


def signatures(kinds: Iterable[EventType]) -> tuple[str, ...]:
    """Of several kinds, in an order that does not depend on theirs."""
    return tuple(sorted(signature(kind) for kind in kinds))


def encode(event: Event) -> bytes:
    return msgspec.msgpack.encode(event)


def decoder(kinds: Iterable[EventType]) -> Callable[[bytes], Event]:
    """Of events of these kinds. msgspec.MsgspecError: it is none of them."""
    union: Any = Union[tuple(kinds) or Event]  # noqa: UP007 - made of values
    return msgspec.msgpack.Decoder(union).decode
