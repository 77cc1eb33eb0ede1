"""The state machine of the files service, which plays the role of HDFS's NameNode.

Its components each contribute their tables and the methods that apply changes to them. It applies each batch of changes from a
node exactly once (see commands.py), and stores the results of each node's last batch, called its receipt, for that node to read.
A change that carries a fencing token applies only while that lock is held. docs/decisions/files.md explains
the design.

The messages of rejected changes are stored in receipts, so they are part of the replicated state. Rewording one would make the
state digests of two releases differ.
"""

from __future__ import annotations

from itertools import groupby
from operator import attrgetter
from typing import Any, ClassVar, Final, Union

import msgspec
from msgspec.structs import replace

from loggos.base.events import (
    Event,
    LockBound,
    LockReleased,
    NodeDataAbandoned,
    NodeDrainChanged,
    NodeRemoved,
    NodeReplaced,
    RegistrationDraining,
    RegistrationFenced,
    RegistrationLive,
    TaskAdmitted,
    TaskEnded,
)
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError, TableStateMachine
from loggos.base.table import Record, Table
from loggos.base.task_identity import task_ended_reason
from loggos.files.blocks.manager import BlockManager
from loggos.files.commands import (
    FLAT_KEYS_LEVEL,
    AdvanceSlot,
    ChangeBatch,
    ChangeHandlers,
    ChangeOrigin,
    CloseSlot,
    JoinStore,
    OpenSlot,
    ReleaseFeed,
    SetFull,
    SetPublicPrefixes,
    SettleRemovals,
    SweepDeleted,
    UserChange,
)
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.ids import ROOT, IdAllocator
from loggos.files.namespace.attributes import AttributeOps
from loggos.files.namespace.change_feed import ChangeFeed
from loggos.files.namespace.directory_ops import DirectoryOps
from loggos.files.namespace.expiry_ops import ExpiryOps
from loggos.files.namespace.file_ops import FileOps, batching_key
from loggos.files.namespace.inodes import SUPERGROUP, Directory
from loggos.files.namespace.leases import LeaseManager
from loggos.files.namespace.multipart_ops import MultipartOps
from loggos.files.namespace.object_ops import ObjectOps
from loggos.files.namespace.object_settings import SettingOps
from loggos.files.namespace.public_prefixes import PublicPrefixes
from loggos.files.namespace.snapshots import SnapshotManager
from loggos.files.namespace.tree import InodeTree

FILES: Final = 4  # the id of this state machine
REGISTRATION: Final = "data"
LOCK_HOLDER: Final = b"\0files"  # the holder name under which this service binds locks

ChangeResult = int | tuple[ErrorKind, str]  # a handler's return value, or the kind and message of its error


class BatchReceipt(Record, frozen=True):
    """The results of the last batch of file system changes from one node, which that node reads to answer its clients.

    `epoch` is that of the node's current process (like a Kafka broker epoch), or 0 if it is fenced. `done` holds the epoch and
    serial number of the batch, so that a duplicate is recognised.
    """

    node: int
    epoch: int
    done: tuple[int, int]
    results: tuple[ChangeResult, ...] = ()


class BoundLock(Record, frozen=True):
    """A replicated record that a ZooKeeper lock is held. File system changes that carry its fencing token need this record.

    A live task of the fleet has one too, whose token is its negative id.
    """

    token: int
    path: bytes


def lock_lost(token: int) -> FilesError:
    """Return the error for a file system change that was conditional on a ZooKeeper lock that is not held, or on a task."""
    if token < 0:
        return FilesError(ErrorKind.ACCESS_DENIED, task_ended_reason(-token))
    return FilesError(ErrorKind.LOCK_LOST, f"The lock with the token {token} is not held, so nothing was changed: take it again")


class FilesStateMachine(TableStateMachine):
    """The replicated state machine of the file system, like HDFS's NameNode: the namespace, block metadata and write leases.

    Tests replace the component classes with faulty ones.
    """

    ID = FILES
    LEVEL = 4
    MIRRORS_MAY_LAG = True  # Reads use barriers, and maintenance runs on timers (node/remote/burst.py).
    CONSUMES = (
        *(RegistrationLive, RegistrationDraining, RegistrationFenced, LockBound, LockReleased),
        *(NodeDrainChanged, NodeRemoved, NodeReplaced, NodeDataAbandoned, TaskAdmitted, TaskEnded),
    )

    BLOCKS: ClassVar[type[BlockManager]] = BlockManager
    TREE: ClassVar[type[InodeTree]] = InodeTree
    LEASES: ClassVar[type[LeaseManager]] = LeaseManager
    CONTENTS: ClassVar[type[FileOps]] = FileOps
    OBJECTS: ClassVar[type[ObjectOps]] = ObjectOps
    MULTIPART: ClassVar[type[MultipartOps]] = MultipartOps
    EXPIRY: ClassVar[type[ExpiryOps]] = ExpiryOps

    def __init__(self) -> None:
        self.receipts: Table[int, BatchReceipt] = Table(BatchReceipt, attrgetter("node"))
        self.bound_locks: Table[int, BoundLock] = Table(BoundLock, lambda bound_locks: bound_locks.token)
        self.ids = ids = IdAllocator()
        self.blocks = blocks = self.BLOCKS()
        self.tree = tree = self.TREE(ids, blocks)
        self.leases = leases = self.LEASES(ids, blocks, tree)
        self.snapshots = snapshots = SnapshotManager(tree)
        self.names = names = DirectoryOps(ids, tree, leases, snapshots)
        self.contents = self.CONTENTS(ids, blocks, tree, leases, names)
        self.objects = self.OBJECTS(blocks, tree, leases, snapshots, names, self.contents)
        self.multipart = self.MULTIPART(ids, tree, self.objects)
        self.expiry = self.EXPIRY(tree, leases, self.objects, self.multipart)
        self.public = PublicPrefixes(tree)
        self.feed = feed = ChangeFeed(tree, blocks, leases)
        self._change_handlers: ChangeHandlers = {JoinStore: self._join, SetFull: self._set_full, ReleaseFeed: self._release_feed}
        for handlers in (
            blocks.handlers,
            leases.handlers,
            snapshots.handlers,
            names.handlers,
            self.contents.handlers,
            self.objects.handlers,
            self.multipart.handlers,
            self.expiry.handlers,
            SettingOps(tree, self.objects).handlers,
            AttributeOps(tree).handlers,
        ):
            self._change_handlers.update(handlers)
        earlier = self.OBJECTS(blocks, tree, leases, snapshots, names, self.contents, has_flat_keys=False)
        self._earlier_handlers = self._change_handlers | earlier.handlers | self.MULTIPART(ids, tree, earlier).handlers
        any_change: Any = Union[tuple(self._change_handlers)]  # noqa: UP007  # built from runtime values
        self._decode_change = msgspec.msgpack.Decoder(any_change).decode
        namespace_tables = tree.directories, tree.leaves, tree.deleted, leases.all, snapshots.snapshottable, snapshots.all
        tables = self.receipts, self.bound_locks, ids.table, blocks.stores, blocks.all, *namespace_tables, *feed.tables
        commands: dict[type[Command], CommandHandler] = {
            ChangeBatch: self._apply_batch,
            SweepDeleted: self._sweep,
            SetPublicPrefixes: self._set_public_prefixes,
            OpenSlot: feed.open_slot,
            AdvanceSlot: feed.advance_slot,
            CloseSlot: feed.close_slot,
            SettleRemovals: feed.settle_removals,
        }
        super().__init__(tables, commands)

    def _apply_batch(self, batch: ChangeBatch, index: Index, stamps: Stamps) -> int:
        """Apply a node's batch of file system changes, and store each result for that node to read.

        Returns the number of rejected changes.
        """
        if not self.is_applicable(batch):
            raise CommandRejectedError("this batch was applied before, or its sender is fenced")
        changes = [*map(self._decode_change, batch.changes)]
        scan = self.expiry.last_scan()  # Under a leader whose clock is behind, objects would be old as soon as they are written.
        now_ms = max(stamps.wall_ms, scan.agreed_ms) if scan else stamps.wall_ms
        origin = ChangeOrigin(batch.node, batch.epoch, now_ms, stamps.level)
        results: list[ChangeResult] = []
        rejected = 0
        self.tree.recorder = self.feed.begin(stamps.wall_ms)
        for group_key, grouped in groupby(changes, batching_key):
            group = [*grouped]
            is_batchable = group_key and len(group) > 1
            if is_batchable and self.contents.write_batch(group, origin):
                results += [0] * len(group)
                continue
            for change in group:
                result = self._apply_change(change, origin)
                results.append(result)
                rejected += not isinstance(result, int)
        self.tree.recorder = None
        self.receipts.put(BatchReceipt(batch.node, batch.epoch, (batch.epoch, batch.serial), tuple(results)))
        return rejected

    def is_applicable(self, batch: ChangeBatch) -> bool:
        """Return whether a batch of changes comes from a process that is not fenced, and has not been applied yet."""
        receipt = self.receipts.get(batch.node)
        return receipt is not None and receipt.epoch == batch.epoch != 0 and (batch.epoch, batch.serial) > receipt.done

    def _apply_change(self, change: Command, origin: ChangeOrigin) -> ChangeResult:
        try:
            if isinstance(change, UserChange) and change.by.token:
                self.check_lock(change.by.token)
            handlers = self._change_handlers if origin.level >= FLAT_KEYS_LEVEL else self._earlier_handlers
            return handlers[type(change)](change, origin)
        except FilesError as error:
            return error.kind, error.reason

    def check_lock(self, token: int) -> None:
        """Raise FilesError unless the fencing token belongs to a lock that is still held. The token 0 needs no lock."""
        if token and token not in self.bound_locks:
            raise lock_lost(token)

    def _join(self, change: JoinStore, origin: ChangeOrigin) -> int:
        self.blocks.join(origin.node, origin.epoch, change.rack)
        if ROOT not in self.tree.directories:
            self.tree.directories.put(Directory(ROOT, ROOT, change.superuser, SUPERGROUP, 0o755, origin.now_ms))
        return 0

    def _set_full(self, change: SetFull, origin: ChangeOrigin) -> int:
        result = self.blocks.set_full(change, origin)
        if change.is_full:
            self.feed.close_all()
        return result

    def _release_feed(self, change: ReleaseFeed, origin: ChangeOrigin) -> int:
        self.feed.settle(self.feed.last, origin.now_ms)
        if change.closes_slots:
            self.feed.close_all()
        return 0

    def _set_public_prefixes(self, command: SetPublicPrefixes, index: Index, stamps: Stamps) -> int:
        self.tree.recorder = self.feed.begin(stamps.wall_ms)
        try:
            return self.public.apply(command, index, stamps)
        finally:
            self.tree.recorder = None

    def _sweep(self, command: SweepDeleted, index: Index, stamps: Stamps) -> int:
        self.feed.sweep()
        self.tree.sweep()
        return len(self.tree.deleted)

    def _unbind(self, token: int, stamps: Stamps) -> None:
        self.bound_locks.drop(token)
        self.leases.abandon_all(lambda lease: lease.token == token, stamps.wall_ms)

    def handle_event(self, index: Index, stamps: Stamps, event: Event) -> bool:
        """React to an event from another state machine, and return whether it concerned the files service.

        The events report that a lock for fenced writes is held or was released, that a task was admitted or has ended, or
        that a node has registered, is shutting down, was fenced, is being drained or was removed.
        """
        match event:
            case LockReleased(czxid=token) if token in self.bound_locks:
                self._unbind(token, stamps)
            case TaskEnded(task) if -task in self.bound_locks:
                self._unbind(-task, stamps)
            case TaskAdmitted(task):
                self.bound_locks.put(BoundLock(-task, b""))
            case LockBound(path, token, holder) if holder == LOCK_HOLDER:
                self.bound_locks.put(BoundLock(token, path))
            case RegistrationLive(node, kind, epoch) if kind == REGISTRATION:
                self.receipts.put(replace(self.receipts.get(node) or BatchReceipt(node, 0, (0, 0)), epoch=epoch))
            case RegistrationDraining(node, kind) if kind == REGISTRATION:
                self.blocks.leave(node)
            case RegistrationFenced(node, kind) if kind == REGISTRATION and node in self.receipts:
                self.receipts.put(replace(self.receipts[node], epoch=0))
                self.blocks.leave(node)
                self.leases.abandon_all(lambda lease: lease.node == node, stamps.wall_ms)
            case NodeDrainChanged(node, is_draining):
                self.blocks.set_draining(node, is_draining=is_draining)
            case NodeRemoved(node):
                self.blocks.drop_node(node)
            case NodeReplaced(node):
                self.blocks.drop_replicas(node)
                self.blocks.set_draining(node, is_draining=False)  # also ends maintenance
            case NodeDataAbandoned(node):
                self.blocks.abandon_last_copies(node)
            case _:
                return False
        return True
