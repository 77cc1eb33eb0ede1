"""A mirror: a process's own copy of a state machine, kept current from the log.

`StateMachineMirror` runs the same state machine again, so a service can read it as it would in the control process. If its result
differs from the control process's, it raises InternalError (safety rule 18).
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
    """The state that `RemoteLog` updates before it notifies its listeners."""

    @property
    def level(self) -> int:
        """The feature level that the state machine requires."""
        ...

    @property
    def event_signatures(self) -> tuple[str, ...]:
        """The signatures of the events that the state machine consumes (base/events.py)."""
        ...

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        """Build the state from a snapshot, in steps, and return a function that makes it the current state."""
        ...

    def apply(self, first: Index, stamps: Stamps, command: bytes, outcome: Any) -> None:
        """Apply a command that had `outcome` in the control process. Its operations take the indices from `first` on."""
        ...

    def handle_event(self, index: Index, stamps: Stamps, event: bytes) -> Event:
        """Decode and apply an event that the state machine consumed in the control process, and return it."""
        ...


class StateMachineMirror:
    """A `StateMirror` that applies every command to its own instance of the state machine."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self.level: int = getattr(machine, "LEVEL", OLDEST_LEVEL)
        self.event_signatures = signatures(getattr(machine, "CONSUMES", ()))
        self._decode = decoder(getattr(machine, "CONSUMES", ()))

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        return self.machine.restore_steps(chunks)

    def apply(self, first: Index, stamps: Stamps, command: bytes, outcome: Any) -> None:
        local = self.machine.apply(first, stamps, command, False)
        if list(local.codes) != list(outcome.codes):
            where = f"state machine {self.machine.ID} at index {first}"
            raise InternalError(f"this process's mirror of {where} differs from the control process: restart this process")

    def handle_event(self, index: Index, stamps: Stamps, event: bytes) -> Event:
        consumer: Any = self.machine
        try:
            decoded = self._decode(event)
        except msgspec.MsgspecError as error:
            what = f"cannot decode an event for state machine {self.machine.ID} at index {index}"
            raise InternalError(f"{what}: {error}: run the same Loggos version") from None
        consumer.handle_event(index, stamps, decoded)
        return decoded


class FollowedMachine(NamedTuple):
    """How a process subscribes to one state machine.

    With a `mirror`, it sees every command; with None, only its own. With `replies`, the outcomes of its own commands include the
    replies for clients.
    """

    codec: OutcomeCodec
    mirror: StateMirror | None
    replies: bool = True

    @property
    def level(self) -> int:
        """The feature level that this subscription requires."""
        return self.mirror.level if self.mirror is not None else OLDEST_LEVEL

    def subscription(self, machine: int) -> Subscription:
        """Return the subscription as it is sent in OPEN."""
        event_signatures = self.mirror.event_signatures if self.mirror is not None else ()
        return Subscription(machine, self.mirror is not None, self.replies, event_signatures)
