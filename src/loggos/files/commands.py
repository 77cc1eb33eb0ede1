"""What the log carries for files. A data process sends its changes in numbered batches, one at a time: a batch that comes twice,
or from an epoch that is over, does nothing. So each change is made once and in order, whatever happens to leaders (change_sender.py).

Tags are for good. Paths have passed `namespace.paths.checked`.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, NamedTuple

import msgspec

from loggos.base.state_machine import Command
from loggos.files.blocks.records import AdminState


class ChangeOrigin(NamedTuple):
    """What a rule knows beside its change: who sent it, and the log's wall clock."""

    node: int
    epoch: int
    now_ms: int


ChangeHandlers = dict[type[Command], Callable[[Any, ChangeOrigin], int]]


class ChangeBatch(Command, frozen=True, tag=1):
    """`changes`: encoded, of the kinds below."""

    node: int
    epoch: int
    serial: int
    changes: tuple[msgspec.Raw, ...]


class SweepDeleted(Command, frozen=True, tag=2):
    """Let go of a part of what deleted trees hold."""


# --- what users ask for ---------------------------------------------------------------------------------------------------------


class Caller(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """`token`: of the lock that must be held for a change to count; 0 for none. `address`: for messages."""

    user: str
    groups: tuple[str, ...] = ()
    is_super: bool = False
    token: int = 0
    address: str = ""


class UserChange(Command, frozen=True):
    by: Caller
    path: str


class CreateOptions(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """How a file is made. `unmasked`: the mode where a default ACL takes the place of the client's umask."""

    mode: int
    replication: int
    block_size: int
    overwrite: bool = False
    parents: bool = True
    unmasked: int | None = None


class MakeDirectories(UserChange, frozen=True, tag=10):
    mode: int = 0o755
    unmasked: int | None = None


class RenameMode(IntEnum):
    """What a rename does where its target exists."""

    MOVE_INTO = 0  # if that is a folder; whatever is impossible gives 0 and no refusal
    REFUSE = 1
    OVERWRITE = 2


class Rename(UserChange, frozen=True, tag=11):
    target: str
    onto: RenameMode = RenameMode.REFUSE


class Delete(UserChange, frozen=True, tag=12):
    recursive: bool = False


class WriteFile(UserChange, frozen=True, tag=13):
    """A whole upload at once. Without a `creation` it appends."""

    creation: CreateOptions | None
    extents: bytes


class BeginUpload(UserChange, frozen=True, tag=14):
    """Gives the lease for an upload of at least `size` bytes."""

    creation: CreateOptions | None
    size: int = 0


class CompleteUpload(UserChange, frozen=True, tag=15):
    """The upload's bytes become the file's, wherever that lies by now, and its lease ends."""

    lease: int
    creation: CreateOptions | None
    extents: bytes


class Truncate(UserChange, frozen=True, tag=16):
    length: int


class Concat(UserChange, frozen=True, tag=17):
    sources: tuple[str, ...]


class SetReplication(UserChange, frozen=True, tag=18):
    replication: int


class SetPermission(UserChange, frozen=True, tag=20):
    mode: int


class SetOwner(UserChange, frozen=True, tag=21):
    owner: str
    group: str


class SetTimes(UserChange, frozen=True, tag=22):
    """-1 leaves one as it is."""

    modified_ms: int
    accessed_ms: int


class SetQuota(UserChange, frozen=True, tag=23):
    """None leaves one as it is, -1 lifts it."""

    names: int | None
    space: int | None


class AclEdit(IntEnum):
    SET = 0
    MODIFY = 1
    REMOVE = 2
    REMOVE_DEFAULT = 3
    REMOVE_ALL = 4


class EditAcl(UserChange, frozen=True, tag=24):
    edit: AclEdit
    entries: tuple[str, ...] = ()


class SetXattr(UserChange, frozen=True, tag=25):
    name: str
    value: bytes
    may_create: bool = True
    may_replace: bool = True


class RemoveXattr(UserChange, frozen=True, tag=26):
    name: str


class AllowSnapshots(UserChange, frozen=True, tag=30):
    is_allowed: bool = True


class TakeSnapshot(UserChange, frozen=True, tag=31):
    name: str


class RenameSnapshot(UserChange, frozen=True, tag=32):
    old: str
    name: str


class DropSnapshot(UserChange, frozen=True, tag=33):
    name: str


# --- what data processes do by themselves ---------------------------------------------------------------------------------------


class JoinStore(Command, frozen=True, tag=40):
    """The sender has said which of its replicas are gone, and the others count. The first to join makes the root."""

    rack: str
    superuser: str


class SetFull(Command, frozen=True, tag=41):
    is_full: bool


class SetMode(Command, frozen=True, tag=42):
    node: int
    mode: AdminState


class AcquireLease(Command, frozen=True, tag=43):
    """Gives a lease for blocks alone."""


class ReleaseLease(Command, frozen=True, tag=44):
    lease: int


class AllocateBlock(Command, frozen=True, tag=45):
    """Gives a block, which the lease keeps alive."""

    lease: int
    piece: int
    replication: int
    holders: tuple[int, ...]


class CommitBlock(Command, frozen=True, tag=46):
    """So much of the block is durable on these nodes, and no other holds it. `is_last`: it will not grow."""

    block: int
    length: int
    holders: tuple[int, ...]
    is_last: bool


class SealBlock(Command, frozen=True, tag=47):
    block: int


class ReportCorrupt(Command, frozen=True, tag=48):
    block: int
    node: int


class ReplicaCopied(Command, frozen=True, tag=49):
    """The sender has all of a sealed block on its disk, every piece verified."""

    block: int


class TrimReplicas(Command, frozen=True, tag=50):
    """Forget the replicas that the block can do without."""

    block: int


class MoveReplica(Command, frozen=True, tag=51):
    block: int
    source: int
    target: int


class RelocateExtents(Command, frozen=True, tag=52):
    """The same bytes of a file lie elsewhere: `old`, from its extent number `first`, gives way to `new`. It is named by its
    leaf, so that all snapshots that share this follow."""

    leaf: int
    name: str
    first: int
    old: bytes
    new: bytes
