"""The state machine of operational settings: alert receivers, silences, backup schedules, their results, and packages.

A row has a kind, a name, a JSON value, and optionally a sealed value. The state machine interprets neither. Sealed values use the
keys of the fleet's secrets under names that no secret can have, so no task can receive one (docs/decisions/monitoring.md).
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from msgspec.structs import replace

from loggos.base.errors import ConfigError
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table
from loggos.security.sealing import Protection, protection_of, seal, unseal

SETTINGS: Final = 21  # the state machine's id
NAME_CHARS_MAX: Final = 256
VALUE_BYTES_MAX: Final = 64 << 10  # of each of a row's two values
ROWS_PER_KIND_MAX: Final = 256  # so that one kind cannot crowd out the others
BYTES_MAX: Final = 8 << 20  # of all rows, which a node sends to its monitor after each change
_ROW_OVERHEAD_BYTES: Final = 1 << 10


class SettingRow(Record, frozen=True):
    """A setting. `value` is JSON, and `version` is the log index of its last change, which `user` made at `wall_ms`."""

    kind: str
    name: str
    value: bytes
    sealed: bytes = b""
    version: int = 0
    user: str = ""
    wall_ms: int = 0


class PutSetting(Command, frozen=True, tag=1):
    """Log command that creates or replaces a setting. If `sealed` is None, the setting keeps its sealed value.

    Unless `expected` is None, it must be the setting's version, or 0 if the setting does not exist.
    """

    kind: str
    name: str
    value: bytes = b"null"
    sealed: bytes | None = None
    expected: int | None = None
    user: str = ""


class RemoveSetting(Command, frozen=True, tag=2):
    """Log command that removes a setting. Unless `expected` is None, it must be the setting's version."""

    kind: str
    name: str
    expected: int | None = None


class ResealSetting(Command, frozen=True, tag=3):
    """Log command that replaces a sealed value whose SHA-256 is `replaces` by the same value under another key."""

    kind: str
    name: str
    replaces: bytes
    sealed: bytes


class SettingsStateMachine(TableStateMachine):
    """The replicated table of operational settings, by kind and name."""

    ID = SETTINGS
    LEVEL = 6

    def __init__(self) -> None:
        self.rows: Table[tuple[str, str], SettingRow] = Table(SettingRow, lambda row: (row.kind, row.name))
        self._by_kind = self.rows.group(lambda row: row.kind)
        super().__init__((self.rows,), {PutSetting: self._put, RemoveSetting: self._remove, ResealSetting: self._reseal})

    def of(self, kind: str) -> list[SettingRow]:
        """Return the settings of one kind, sorted by name."""
        return [self.rows[key] for key in sorted(self._by_kind.of(kind))]

    def _expected_row(self, command: PutSetting | RemoveSetting) -> SettingRow | None:
        if not all(0 < len(text) <= NAME_CHARS_MAX and "\0" not in text for text in (command.kind, command.name)):
            raise CommandRejectedError(f"the kind and the name of a setting have 1 to {NAME_CHARS_MAX} characters, without NUL")
        row = self.rows.get((command.kind, command.name))
        if command.expected not in (None, row.version if row else 0):
            why = "was changed or removed meanwhile: try again" if command.expected else "exists already"
            raise CommandRejectedError(f"the {command.kind} {command.name} {why}")
        return row

    def _put(self, command: PutSetting, index: Index, stamps: Stamps) -> int:
        former = self._expected_row(command)
        kept = former.sealed if former else b""
        sealed = kept if command.sealed is None else command.sealed
        row = SettingRow(command.kind, command.name, command.value, sealed, int(index), command.user, stamps.wall_ms)
        if max(len(row.value), len(sealed)) > VALUE_BYTES_MAX:
            raise CommandRejectedError(f"the {row.kind} {row.name} has more than {VALUE_BYTES_MAX:,} bytes: shorten it")
        if former is None and self._by_kind.count(row.kind) >= ROWS_PER_KIND_MAX:
            raise CommandRejectedError(f"there are {ROWS_PER_KIND_MAX} settings of the kind {row.kind}: remove one")
        if _size(row) + sum(_size(each) for each in self.rows if each is not former) > BYTES_MAX:
            raise CommandRejectedError(f"the settings would take more than {BYTES_MAX >> 20} MiB: remove some")
        self.rows.put(row)
        return row.version

    def _remove(self, command: RemoveSetting, index: Index, stamps: Stamps) -> int:
        if self._expected_row(command) is None:
            raise CommandRejectedError(f"there is no {command.kind} {command.name}")
        self.rows.drop((command.kind, command.name))
        return 0

    def _reseal(self, command: ResealSetting, index: Index, stamps: Stamps) -> int:
        row = self.rows.get((command.kind, command.name))
        if row is not None and hashlib.sha256(row.sealed).digest() == command.replaces:
            self.rows.put(replace(row, sealed=command.sealed))
        return 0


def _size(row: SettingRow) -> int:
    return _ROW_OVERHEAD_BYTES + len(row.value) + len(row.sealed)


def _sealed_name(kind: str, name: str) -> str:
    return f"\0setting\0{kind}\0{name}"


def seal_setting(kind: str, name: str, secret: str, keys: Sequence[bytes], nonce: bytes) -> bytes:
    """Encrypt a setting's secret with the first of a node's sealing `keys`. `nonce` must be random."""
    return seal(_sealed_name(kind, name), secret.encode(), keys, nonce) if secret else b""


def unseal_setting(row: SettingRow, keys: Sequence[bytes]) -> str:
    """Return a setting's secret, or "" if it has none. Raises ConfigError if it cannot be read with a node's sealing `keys`."""
    try:
        return unseal(_sealed_name(row.kind, row.name), row.sealed, keys).decode() if row.sealed else ""
    except ConfigError:
        why = "its stored value is damaged"
        if protection_of(row.sealed, keys) is Protection.KEY_MISSING:
            why = "this node lacks the key that encrypted it, as after a restore without the cluster's secrets directory"
        raise ConfigError(f"cannot read the {row.kind} {row.name}: {why}") from None


@dataclass(frozen=True, slots=True)
class Setting:
    """A setting with its decoded value and its unsealed secret. `error` says why the secret cannot be read, or is empty."""

    kind: str
    name: str
    value: Any = None
    version: int = 0
    user: str = ""
    wall_ms: int = 0
    secret: str = field(default="", repr=False)
    error: str = ""
