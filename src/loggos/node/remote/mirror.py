"""A process's own copy of a machine, kept up with the log it follows.

`StateMachineMirror` runs the same machine again, so a service reads it as it would in the cell's process; where the copy comes to
another result than the cell, it is wrong and says so (rule 18). Pure.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol

import msgspec

from loggos.base.errors import InternalError
from loggos.base.events import Event, decoder, signatures
from loggos.base.ids import Index, Stamps
from loggos.base.steps import Steps
from loggos.node.feature_levels import OLDEST_LEVEL
from loggos.node.registry import StateMachine
from loggos.node.remote.codec import OutcomeCodec, Subscription


class StateMirror(Protocol):
    """What RemoteLog keeps up to date before it tells its followers."""

    @property
    def level(self) -> int:
        """The feature level that the machine came with."""
        ...

    @property
    def event_signatures(self) -> tuple[str, ...]:
        """Which events it takes (base/events.py, `signatures`)."""
        ...

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        """Become what a snapshot of the machine says, in steps; what it gives at last replaces the present state."""
        ...

    def apply(self, first: Index, stamps: Stamps, command: bytes, outcome: Any) -> None:
        """A command was applied in the cell, with this outcome; its operations took the indices from `first` on."""
        ...

    def handle_event(self, index: Index, stamps: Stamps, event: bytes) -> Event:
        """What the machine heard of another one, encoded (base/events.py)."""
        ...


class StateMachineMirror:
    """Applies to `machine` what the cell applied."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.level: int = getattr(machine, "LEVEL", OLDEST_LEVEL)
        self.event_signatures = signatures(getattr(machine, "HEARS", ()))
        self._decode = decoder(getattr(machine, "HEARS", ()))

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        return self.machine.restore_steps(chunks)

    def apply(self, first: Index, stamps: Stamps, command: bytes, outcome: Any) -> None:
        local = self.machine.apply(first, stamps, command, False)
        if list(local.codes) != list(outcome.codes):
            where = f"machine {self.machine.ID} at index {first}"
            raise InternalError(f"this process's copy of {where} differs from the cell's: restart this process")

    def handle_event(self, index: Index, stamps: Stamps, event: bytes) -> Event:
        consumer: Any = self.machine
        try:
            decoded = self._decode(event)
        except msgspec.MsgspecError as error:
            what = f"machine {self.machine.ID} heard an event at index {index} that this process cannot read"
            raise InternalError(f"{what}: {error}: run one version of Loggos") from None
        consumer.handle_event(index, stamps, decoded)
        return decoded


class FollowedMachine(NamedTuple):
    """How a process follows one machine. `mirror`: its copy; None: it is told only what its own commands did. `replies`: the
    machine makes them for what this process proposed."""

    codec: OutcomeCodec
    mirror: StateMirror | None
    replies: bool = True

    @property
    def level(self) -> int:
        return self.mirror.level if self.mirror is not None else OLDEST_LEVEL

    def wanted(self, machine: int) -> Subscription:
        event_signatures = self.mirror.event_signatures if self.mirror is not None else ()
        return Subscription(machine, self.mirror is not None, self.replies, event_signatures)
