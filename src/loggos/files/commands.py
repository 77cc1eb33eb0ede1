"""The log commands of the files state machine, and the file system changes that they carry, like HDFS's edit log operations.

Each node's WebHDFS process sends its changes in numbered batches, one batch at a time. A duplicate batch, or one from a process
that has been fenced since, has no effect. Each change is therefore applied once and in order, also across leader changes (see
change_sender.py).

The `tag` of each class is stored in the log and must never change. Every path has passed `namespace.paths.validate`.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgspec

from loggos.base.state_machine import Command
from loggos.files.blocks.records import AdminState


class ChangeOrigin(NamedTuple):
    """Where and when a file system change was made: the sending node, its process's epoch, and the leader's wall-clock time."""

    node: int
    epoch: int
    now_ms: int


ChangeHandlers = dict[type[Command], Callable[[Any, ChangeOrigin], int]]


class ChangeBatch(Command, frozen=True, tag=1):
    """A log command that carries a numbered batch of encoded file system changes from one node."""

    node: int
    epoch: int
    serial: int
    changes: tuple[msgspec.Raw, ...]


class SweepDeleted(Command, frozen=True, tag=2):
    """A log command that frees a bounded number of the files under deleted directories. A large delete takes many of these."""


# --- changes that users request -------------------------------------------------------------------------------------------------

# A caller in this group has signed in, and the WebHDFS server has checked its grants. No role can have this name. Users exist
# only from feature level 5 on, so every node that applies such a caller's change knows the group.
GRANT_HOLDERS: Final = ":granted"


class Caller(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The user on whose behalf a file system operation is made.

    `token` is the fencing token of a lock that must be held for the change to apply, or 0. `address` appears only in error
    messages.
    """

    user: str
    groups: tuple[str, ...] = ()
    is_super: bool = False
    token: int = 0
    address: str = ""


class UserChange(Command, frozen=True):
    """The base of all changes that a user makes to a path."""

    by: Caller
    path: str


class CreateOptions(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The options for creating a file. `unmasked` is the mode to use when a default ACL replaces the client's umask."""

    mode: int
    replication: int
    block_size: int
    overwrite: bool = False
    parents: bool = True
    unmasked: int | None = None


class MakeDirectories(UserChange, frozen=True, tag=10):
    """Creates a directory and its missing parents (MKDIRS)."""

    mode: int = 0o755
    unmasked: int | None = None


class RenameMode(IntEnum):
    """What a rename does if its target exists."""

    MOVE_INTO = 0  # Move into a target directory. An impossible rename returns 0 and raises no error.
    REFUSE = 1
    OVERWRITE = 2


class Rename(UserChange, frozen=True, tag=11):
    """Renames a file or directory."""

    target: str
    onto: RenameMode = RenameMode.REFUSE


class Delete(UserChange, frozen=True, tag=12):
    """Deletes a file or directory."""

    recursive: bool = False


class WriteFile(UserChange, frozen=True, tag=13):
    """Creates a file from data that is already stored in blocks, or appends that data if `creation` is None.

    `extents` lists the block ranges that hold the data.
    """

    creation: CreateOptions | None
    extents: bytes


class BeginUpload(UserChange, frozen=True, tag=14):
    """Starts an upload of at least `size` bytes, and returns its lease id."""

    creation: CreateOptions | None
    size: int = 0


class CompleteUpload(UserChange, frozen=True, tag=15):
    """Makes an upload's data (the block ranges in `extents`) part of its file, even if that was renamed, and ends the lease."""

    lease: int
    creation: CreateOptions | None
    extents: bytes


class Truncate(UserChange, frozen=True, tag=16):
    """Shortens a file to `length` bytes."""

    length: int


class Concat(UserChange, frozen=True, tag=17):
    """Appends the source files to a file, and deletes them."""

    sources: tuple[str, ...]


class SetReplication(UserChange, frozen=True, tag=18):
    """Sets a file's replication factor."""

    replication: int


class SetPermission(UserChange, frozen=True, tag=20):
    """Sets the permission bits of a file or directory."""

    mode: int


class SetOwner(UserChange, frozen=True, tag=21):
    """Sets the owner and the group. An empty string leaves the value unchanged."""

    owner: str
    group: str


class SetTimes(UserChange, frozen=True, tag=22):
    """Sets the modification and access times. -1 leaves a time unchanged."""

    modified_ms: int
    accessed_ms: int


class SetQuota(UserChange, frozen=True, tag=23):
    """Sets a directory's name and space quotas. None leaves a quota unchanged, and -1 clears it."""

    names: int | None
    space: int | None


class AclEdit(IntEnum):
    """The ways to edit an ACL, one for each WebHDFS operation."""

    SET = 0
    MODIFY = 1
    REMOVE = 2
    REMOVE_DEFAULT = 3
    REMOVE_ALL = 4


class EditAcl(UserChange, frozen=True, tag=24):
    """Edits the ACL of a file or directory."""

    edit: AclEdit
    entries: tuple[str, ...] = ()


class SetXattr(UserChange, frozen=True, tag=25):
    """Creates or replaces an extended attribute."""

    name: str
    value: bytes
    may_create: bool = True
    may_replace: bool = True


class RemoveXattr(UserChange, frozen=True, tag=26):
    """Removes an extended attribute."""

    name: str


class AllowSnapshots(UserChange, frozen=True, tag=30):
    """Makes a directory snapshottable, or reverts that."""

    is_allowed: bool = True


class TakeSnapshot(UserChange, frozen=True, tag=31):
    """Creates a snapshot of a directory."""

    name: str


class RenameSnapshot(UserChange, frozen=True, tag=32):
    """Renames the snapshot `old` to `name`."""

    old: str
    name: str


class DropSnapshot(UserChange, frozen=True, tag=33):
    """Deletes a snapshot."""

    name: str


# --- changes that data processes originate --------------------------------------------------------------------------------------


class JoinStore(Command, frozen=True, tag=40):
    """Marks the sending node as a live data node, after it has reported its missing replicas.

    The cluster's first join creates the root directory.
    """

    rack: str
    superuser: str


class SetFull(Command, frozen=True, tag=41):
    """Records whether the sending node's disk is full."""

    is_full: bool


class SetMode(Command, frozen=True, tag=42):
    """Sets a data node's administrative state."""

    node: int
    mode: AdminState


class AcquireLease(Command, frozen=True, tag=43):
    """Grants a lease that belongs to no file. It keeps newly written blocks from being deleted until files refer to them."""


class ReleaseLease(Command, frozen=True, tag=44):
    """Ends a lease, and discards what was written under it that no file uses."""

    lease: int


class AllocateBlock(Command, frozen=True, tag=45):
    """Creates an empty block on the nodes `holders` and returns its id. The block exists at least as long as the write lease."""

    lease: int
    piece: int
    replication: int
    holders: tuple[int, ...]


class CommitBlock(Command, frozen=True, tag=46):
    """Records that `length` bytes of a block are durable on exactly the nodes `holders`. `is_last` also closes it to writes."""

    block: int
    length: int
    holders: tuple[int, ...]
    is_last: bool


class SealBlock(Command, frozen=True, tag=47):
    """Prevents further writes to a block, so that it can be copied."""

    block: int


class ReportCorrupt(Command, frozen=True, tag=48):
    """Reports that a node's replica is corrupt or missing."""

    block: int
    node: int


class ReplicaCopied(Command, frozen=True, tag=49):
    """Reports that the sending node has copied a finalized block to its disk and verified it, so it counts as a replica."""

    block: int


class TrimReplicas(Command, frozen=True, tag=50):
    """Drops a block's excess replicas."""

    block: int


class MoveReplica(Command, frozen=True, tag=51):
    """Requests that a replica be moved from one node to another. The balancer sends it."""

    block: int
    source: int
    target: int


class SetFilling(Command, frozen=True, tag=53):
    """Records whether the sending data node is still copying its fair share of block replicas from the others.

    All nodes must support feature level 5.
    """

    is_filling: bool


class RelocateExtents(Command, frozen=True, tag=52):
    """Points a file at another copy of the same bytes, after compaction has rewritten them.

    In the file's list of extents (block ranges), `new` replaces `old`, which starts at index `first`. The file is identified by
    its name and by the leaf (page of directory entries) that holds it, so the change also applies to every snapshot that shares
    that leaf.
    """

    leaf: int
    name: str
    first: int
    old: bytes
    new: bytes
