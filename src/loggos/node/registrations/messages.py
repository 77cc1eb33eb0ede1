"""The peer messages between registered processes and control processes. They bypass the log and may be lost."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from loggos.node.metrics import Metric
from loggos.node.registrations.state_machine import RegistrationKey


class _RegistrationMessage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    node: int
    kind: str
    epoch: int
    sent_ms: int  # on the registered process's clock, which means nothing to other processes

    @property
    def key(self) -> RegistrationKey:
        return self.node, self.kind


class LeaseHeartbeat(_RegistrationMessage, frozen=True, tag="Touch"):
    """Renews the lease of a registration."""


class LeaseAck(_RegistrationMessage, frozen=True, tag="Confirmation"):
    """The leader has received this heartbeat, and will not fence the process for silence until a full lease has passed."""


class MetricsReport(_RegistrationMessage, frozen=True, tag="Measured"):
    """A process's metrics, sent to its own node's control process for the console."""

    metrics: tuple[Metric, ...]


MemberMessage = LeaseHeartbeat | LeaseAck | MetricsReport
_DECODER: Final[Any] = msgspec.msgpack.Decoder(MemberMessage)


def encode(message: MemberMessage) -> bytes:
    """Encode a message as MessagePack."""
    return msgspec.msgpack.encode(message)


def decode(message: bytes) -> MemberMessage | None:
    """Decode a message. Return None if it is not one of these, because a later release may send other types."""
    try:
        decoded: MemberMessage = _DECODER.decode(message)
    except msgspec.MsgspecError:
        return None
    return decoded
