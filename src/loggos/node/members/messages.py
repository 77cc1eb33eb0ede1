"""What parts say outside the log, and the leading node's judge to them. Any of it may be lost."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from loggos.node.members.state_machine import RegistrationKey
from loggos.node.metrics import Metric


class _Note(msgspec.Struct, frozen=True, array_like=True, tag=True):
    node: int
    kind: str
    epoch: int
    sent_ms: int  # by the part's own clock, which means nothing to others

    @property
    def key(self) -> RegistrationKey:
        return self.node, self.kind


class LeaseHeartbeat(_Note, frozen=True, tag="Touch"):
    """A part lives."""


class LeaseAck(_Note, frozen=True, tag="Confirmation"):
    """The judge has heard that touch, and will not fence the part before its lease has passed."""


class MetricsReport(_Note, frozen=True, tag="Measured"):
    """What a part measures, for the console of its own node."""

    metrics: tuple[Metric, ...]


MemberMessage = LeaseHeartbeat | LeaseAck | MetricsReport
_DECODER: Final[Any] = msgspec.msgpack.Decoder(MemberMessage)


def encode(message: MemberMessage) -> bytes:
    return msgspec.msgpack.encode(message)


def decode(message: bytes) -> MemberMessage | None:
    """None: it is none of these, as a later release may say something else."""
    try:
        decoded: MemberMessage = _DECODER.decode(message)
    except msgspec.MsgspecError:
        return None
    return decoded
