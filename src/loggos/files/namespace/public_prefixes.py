"""Stores which key prefixes of which S3 buckets anyone may read because a workload's setting `bucket_public` asks for it.

This is part of the file system's replicated state machine. A bucket is a directory, and its prefixes are in its extended
attribute PUBLIC. The root directory lists those buckets in its attribute PUBLISHED, so finding them needs no scan. The root also
has the *epoch*, a counter that each command names and increments, so that a command which was planned from an earlier state is
rejected.
"""

from __future__ import annotations

from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import CommandRejectedError
from loggos.files.commands import SetPublicPrefixes
from loggos.files.ids import ROOT
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.inodes import Directory
from loggos.files.namespace.tree import InodeTree


class PublicPrefixes:
    """Reads and changes the attribute stored.PUBLIC of buckets."""

    def __init__(self, tree: InodeTree) -> None:
        self._tree = tree

    def buckets(self) -> list[str]:
        """Return the names of the buckets that have the attribute, or had it when they were deleted or moved."""
        return stored.xattr(self._tree.root, stored.PUBLISHED).decode().split() if ROOT in self._tree.directories else []

    def directory(self, bucket: str) -> Directory | None:
        """Return a bucket's directory, or None if it does not exist."""
        node = self._tree.resolve([bucket]).node if ROOT in self._tree.directories else None
        return node if isinstance(node, Directory) else None

    def epoch(self) -> int:
        """Return the epoch that the next command must name."""
        return int(stored.xattr(self._tree.root, stored.PUBLIC_EPOCH) or 0) if ROOT in self._tree.directories else 0

    def apply(self, command: SetPublicPrefixes, index: Index, stamps: Stamps) -> int:
        """Set or remove the attribute of some buckets, and begin the next epoch."""
        if command.epoch != self.epoch():
            raise CommandRejectedError("these public prefixes were planned in an earlier epoch")
        self._store([], stored.PUBLIC_EPOCH, b"%d" % (command.epoch + 1))
        for bucket, value in command.changes:
            names = [name for name in self.buckets() if name != bucket]
            if value:
                names.append(bucket)
            self._store([], stored.PUBLISHED, " ".join(names).encode())
            self._store([bucket], stored.PUBLIC, value)
        return 0

    def _store(self, names: list[str], attribute: str, value: bytes) -> None:
        """Set an attribute of the directory at the path `names`, which is [] for the root, if that directory exists."""
        resolved = self._tree.resolve(names)
        if isinstance(resolved.node, Directory) and stored.xattr(resolved.node, attribute) != value:
            self._tree.update(resolved, xattrs=stored.with_xattr(resolved.node, attribute, value))
