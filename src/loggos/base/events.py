"""Events: the small records that one state machine on the log passes to another.

A state machine never reads another one's state. Instead it declares the event types that it emits and those that it consumes. The
registry delivers each event at the index of the command that emitted it, in a fixed order (safety rule 17). A consumer cannot
reject an event. An event type without consumers is not emitted.

Events are also sent over the local socket to processes that mirror a state machine. Their encoding follows from their fields, and
so does `signature`, which lets two releases detect that they define an event differently.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Union, get_type_hints

import msgspec


class Event(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The base of all events. An event's tag and field names are sent between processes, so they must never change."""


EventType = type[Event]


class LockBound(Event, frozen=True, tag="LockBound"):
    """A lock was bound: from here on, the actions of `holder` may be tied to the znode `czxid` at `path`, until it is deleted."""

    path: bytes
    czxid: int  # the lock's fencing token
    holder: bytes  # the holder's name, as given by the service that bound the lock


class LockReleased(Event, frozen=True, tag="LockGone"):
    """A znode was deleted. If it represented a lock, that lock is released."""

    path: bytes
    czxid: int


class SessionEnded(Event, frozen=True, tag="SessionEnded"):
    """A session was closed or has expired."""

    session: int


class RegistrationLive(Event, frozen=True, tag="PartLive"):
    """A process of a node started serving. `part` is its kind, `epoch` the epoch of its registration, and `directory` the id of
    its data directory.
    """

    node: int
    part: str
    epoch: int
    directory: int


class RegistrationDraining(Event, frozen=True, tag="PartDraining"):
    """A registered process is about to leave. It gets no further work, and other processes take over what it has."""

    node: int
    part: str
    epoch: int


class RegistrationFenced(Event, frozen=True, tag="PartFenced"):
    """A registered process exited or is presumed dead. Every later command that carries this epoch is rejected."""

    node: int
    part: str
    epoch: int


def signature(kind: EventType) -> str:
    """Return the event type's tag and fields as text. It is equal in two releases if they define the event alike."""
    types = get_type_hints(kind)
    return f"{kind.__struct_config__.tag}({', '.join(f'{name}: {types[name].__name__}' for name in kind.__struct_fields__)})"


def signatures(kinds: Iterable[EventType]) -> tuple[str, ...]:
    """Return the signatures of several event types, sorted."""
    return tuple(sorted(signature(kind) for kind in kinds))


def encode(event: Event) -> bytes:
    """Encode an event as MessagePack."""
    return msgspec.msgpack.encode(event)


def decoder(kinds: Iterable[EventType]) -> Callable[[bytes], Event]:
    """Return a function that decodes events of these types. It raises msgspec.MsgspecError for anything else."""
    union: Any = Union[tuple(kinds) or Event]  # noqa: UP007  # built from runtime values
    return msgspec.msgpack.Decoder(union).decode
