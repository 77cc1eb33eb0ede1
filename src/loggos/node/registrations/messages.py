"""The heartbeats and metric reports between broker or block store processes and nodes. They bypass the log and may be lost."""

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
    """A heartbeat from a broker or block store process to the leader, which renews the lease of its registration."""


class LeaseAck(_RegistrationMessage, frozen=True, tag="Confirmation"):
    """The leader's reply to a process's heartbeat: it will not fence that process for silence until a full lease has passed."""


class MetricsReport(_RegistrationMessage, frozen=True, tag="Measured"):
    """The metrics of a broker or block store process, sent to its node's main process, which exports them."""

    metrics: tuple[Metric, ...]


MemberMessage = LeaseHeartbeat | LeaseAck | MetricsReport
_DECODER: Final[Any] = msgspec.msgpack.Decoder(MemberMessage)


def encode(message: MemberMessage) -> bytes:
    """Encode a heartbeat, an acknowledgement or a metrics report as MessagePack."""
    return msgspec.msgpack.encode(message)


def decode(message: bytes) -> MemberMessage | None:
    """Decode a heartbeat, an acknowledgement or a metrics report. Return None for anything else, as a later release may send."""
    try:
        decoded: MemberMessage = _DECODER.decode(message)
    except msgspec.MsgspecError:
        return None
    return decoded


def concerns_process(message: bytes, kind: str) -> bool:
    """Return whether a node should relay a message to its child process `kind`. Each relayed message wakes that process.

    Heartbeats are for the failure detector, and an acknowledgement is for the process that it names. The agent records the
    metrics that another process reports.
    """
    decoded = decode(message)
    if isinstance(decoded, LeaseAck):
        return decoded.kind == kind
    return isinstance(decoded, MetricsReport) and decoded.kind != kind
