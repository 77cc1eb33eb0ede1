"""Who is there: one machine on the log for all services. A *part* is a process that serves something on a node.

A part registers itself, and is given an epoch: the entry's index. Whatever it does on the log names that epoch, and whoever takes
it over is told that it is fenced (base/events.py), so nothing that it says late is taken for new. Registering anew ends the epoch
before. Who may fence a part, and when, failure_detector.py knows. Clients find all end points here.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from msgspec.structs import replace

from loggos.base.events import RegistrationDraining, RegistrationFenced, RegistrationLive
from loggos.base.ids import Index, Stamps
from loggos.base.limits import REGISTRATION_ADDRESSES_MAX
from loggos.base.state_machine import Command, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table

MEMBERS: Final = 2  # the machine's id
LEVEL: Final = 4

RegistrationKey = tuple[int, str]  # node, kind


class RegistrationState(IntEnum):
    STARTING = 0  # it has its epoch, and serves nothing yet
    LIVE = 1
    DRAINING = 2  # it is about to leave
    FENCED = 3


class FenceReason(IntEnum):
    """Why a part is fenced."""

    NOT = 0
    ENDED = 1  # its process has ended
    SILENT = 2  # its lease ran out


class Address(Record, frozen=True):
    """An end point of a part, by the protocol that is spoken there."""

    protocol: str
    at: str  # "host:port"


class Location(Record, frozen=True):
    """Where a part stands: what fails together, and what is near."""

    rack: str = ""
    zone: str = ""
    region: str = ""


class Registration(Record, frozen=True):
    """`life`: the process, as its node numbers them. `directory`: of its data, a number drawn when that was made."""

    node: int
    kind: str
    epoch: int
    life: int
    timeout_ms: int
    state: RegistrationState = RegistrationState.STARTING
    why: FenceReason = FenceReason.NOT
    directory: int = 0
    addresses: tuple[Address, ...] = ()
    place: Location | None = None
    levels: tuple[int, ...] = ()  # the oldest and the newest feature level that it knows

    @property
    def key(self) -> RegistrationKey:
        return self.node, self.kind

    @property
    def is_fenced(self) -> bool:
        return self.state is RegistrationState.FENCED


class Register(Command, frozen=True, tag=1):
    """Gives the part's epoch as its mark. `former`: the epoch that this one replaces, 0 for none; refused if that is another by
    now, so a late one does nothing."""

    node: int
    kind: str
    incarnation: int
    timeout_ms: int
    directory: int
    place: Location | None
    levels: tuple[int, ...]
    former: int


class ChangeState(Command, frozen=True, tag=2):
    """A part says what it is now, LIVE or DRAINING, and where it serves."""

    node: int
    kind: str
    epoch: int
    state: RegistrationState
    addresses: tuple[Address, ...]


class Fence(Command, frozen=True, tag=3):
    node: int
    kind: str
    epoch: int
    reason: FenceReason


class MembersStateMachine(TableStateMachine):
    """`parts`: by node and kind. A fenced one stays, so that its node is known to have had it."""

    ID = MEMBERS
    LEVEL = LEVEL
    MAKES = (RegistrationLive, RegistrationDraining, RegistrationFenced)

    def __init__(self) -> None:
        self.registrations: Table[RegistrationKey, Registration] = Table(Registration, lambda registration: registration.key)
        super().__init__((self.registrations,), {Register: self._register, ChangeState: self._change, Fence: self._fence})

    def current(self, node: int, kind: str, epoch: int) -> Registration | None:
        """The part, if this is its epoch and it is not fenced."""
        registration = self.registrations.get((node, kind))
        return registration if registration is not None and registration.epoch == epoch and not registration.is_fenced else None

    def _register(self, command: Register, index: Index, stamps: Stamps) -> int:
        if not command.kind or command.timeout_ms <= 0:
            raise CommandRejectedError("a part has a kind and a lease")
        former = self.registrations.get((command.node, command.kind))
        present = former.epoch if former is not None else 0
        if present != command.former:
            raise CommandRejectedError(f"the part has the epoch {present}, and {command.former} was to be replaced")
        self.registrations.put(
            Registration(
                command.node,
                command.kind,
                int(index),
                command.incarnation,
                command.timeout_ms,
                directory=command.directory,
                place=command.place,
                levels=command.levels,
            )
        )
        if former is not None and not former.is_fenced:
            self.emit(RegistrationFenced(former.node, former.kind, former.epoch))
        return int(index)

    def _change(self, command: ChangeState, index: Index, stamps: Stamps) -> int:
        registration = self._require_current(command)
        if command.state not in (RegistrationState.LIVE, RegistrationState.DRAINING) or command.state <= registration.state:
            raise CommandRejectedError(f"a part that is {registration.state.name} does not become {command.state.name}")
        if len(command.addresses) > REGISTRATION_ADDRESSES_MAX:
            raise CommandRejectedError(f"a part has at most {REGISTRATION_ADDRESSES_MAX} addresses")
        self.registrations.put(replace(registration, state=command.state, addresses=command.addresses))
        if command.state is RegistrationState.LIVE:
            self.emit(RegistrationLive(registration.node, registration.kind, registration.epoch, registration.directory))
        else:
            self.emit(RegistrationDraining(registration.node, registration.kind, registration.epoch))
        return 0

    def _fence(self, command: Fence, index: Index, stamps: Stamps) -> int:
        registration = self._require_current(command)
        self.registrations.put(replace(registration, state=RegistrationState.FENCED, why=command.reason))
        self.emit(RegistrationFenced(registration.node, registration.kind, registration.epoch))
        return 0

    def _require_current(self, command: ChangeState | Fence) -> Registration:
        registration = self.current(command.node, command.kind, command.epoch)
        if registration is None:
            raise CommandRejectedError(
                f"node {command.node} has no part {command.kind!r} with the epoch {command.epoch}, or it is fenced"
            )
        return registration
