"""What parts say outside the log, and the leading node's judge to them. Any of it may be lost."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from loggos.node.members.machine import PartKey
from loggos.node.metrics import Figure


class _Note(msgspec.Struct, frozen=True, array_like=True, tag=True):
    node: int
    kind: str
    epoch: int
    sent_ms: int  # by the part's own clock, which means nothing to others

    @property
    def key(self) -> PartKey:
        return self.node, self.kind


class Touch(_Note, frozen=True, tag="Touch"):
    """A part lives."""


class Confirmation(_Note, frozen=True, tag="Confirmation"):
    """The judge has heard that touch, and will not fence the part before its lease has passed."""


class Measured(_Note, frozen=True, tag="Measured"):
    """What a part measures, for the console of its own node."""

    figures: tuple[Figure, ...]


Note = Touch | Confirmation | Measured
_DECODER: Final[Any] = msgspec.msgpack.Decoder(Note)


def encode(note: Note) -> bytes:
    return msgspec.msgpack.encode(note)


def decode(note: bytes) -> Note | None:
    """None: it is none of these, as a later release may say something else."""
    try:
        decoded: Note = _DECODER.decode(note)
    except msgspec.MsgspecError:
        return None
    return decoded
