"""Applies create, append, truncate, concat and setReplication to the namespace.

No method reads or writes file data. Each one changes a file's extents (its list of block ranges) in a single log entry.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.files.blocks import extents
from loggos.files.blocks.manager import BlockManager
from loggos.files.commands import (
    BeginUpload,
    Caller,
    ChangeHandlers,
    ChangeOrigin,
    CompleteUpload,
    Concat,
    CreateOptions,
    RelocateExtents,
    SetReplication,
    Truncate,
    WriteFile,
)
from loggos.files.errors import ErrorKind, FilesError, file_not_found
from loggos.files.ids import IdAllocator
from loggos.files.limits import CHILDREN_MAX, EXTENTS_MAX, NAME_BYTES_MAX
from loggos.files.namespace import acls, checks, paths
from loggos.files.namespace.directory_ops import DirectoryOps
from loggos.files.namespace.inodes import Directory, File, name_prefix, usage
from loggos.files.namespace.leases import LeaseManager, WriteLease
from loggos.files.namespace.object_metadata import without_digests
from loggos.files.namespace.tree import InodeTree, ResolvedPath

_RESERVED_PREFIXES: Final = {name_prefix(name) for name in ("", paths.SNAPSHOTS, paths.RESERVED)}


def batching_key(change: object) -> object:
    """Return a key that is equal for file creations in one directory that differ only in name and content.

    Such creations can be applied together. Returns None for a change that cannot be batched.
    """
    if type(change) is not WriteFile or change.creation is None or change.by.token:
        return None
    return change.path.rpartition("/")[0], change.by, change.creation


def _quota_needed(resolved: ResolvedPath, creation: CreateOptions | None, size: int) -> int:
    """Return the space quota that an upload needs. As in HDFS, its last block counts as full."""
    layout = creation or checks.require_file(resolved.node, resolved.path)
    length = size + (layout.length if isinstance(layout, File) else 0)
    whole_blocks_bytes = length + -length % layout.block_size
    return whole_blocks_bytes * layout.replication - usage(resolved.node).space if size else 0


def _check_extent_limit(count: int, path: str) -> None:
    if count > EXTENTS_MAX:
        advice = "copy it to another file, with a larger blocksize if its blocks are full"
        raise FilesError(ErrorKind.IO, f"File {path} has reached the limit of {EXTENTS_MAX} blocks and appended parts: {advice}")


class FileOps:
    """Applies create, append, truncate, concat and setReplication to the namespace.

    Its methods raise FilesError to reject a change.
    """

    def __init__(
        self, ids: IdAllocator, blocks: BlockManager, tree: InodeTree, leases: LeaseManager, names: DirectoryOps
    ) -> None:
        self._ids = ids
        self._blocks = blocks
        self._tree = tree
        self._leases = leases
        self._names = names
        self.handlers: ChangeHandlers = {
            WriteFile: self.write,
            BeginUpload: self.begin,
            CompleteUpload: self.close,
            Truncate: self.truncate,
            Concat: self.concat,
            SetReplication: self.set_replication,
            RelocateExtents: self.relocate,
        }

    # --- uploads ---------------------------------------------------------------------------------------------------------------

    def write(self, change: WriteFile, origin: ChangeOrigin) -> int:
        """Create a file from data that is already durable in blocks, or append such data to a file."""
        size = self._blocks.committed_length(change.extents)
        resolved = self.check_upload(change.by, change.path, change.creation, size)
        if change.creation is None:
            self._append(resolved, change.extents, size, origin.now_ms)
        else:
            self.create(change.by, resolved, change.creation, change.extents, origin.now_ms)
        return 0

    def write_batch(self, changes: Sequence[WriteFile], origin: ChangeOrigin) -> bool:
        """Create several files in one directory with the same owner and options, resolving and checking the path only once.

        The resulting state equals that of calling `write` for each. Returns False without changing anything unless every change
        simply creates a file that does not exist.
        """
        by = changes[0].by
        options = changes[0].creation
        now_ms = origin.now_ms
        try:
            sizes = [self._blocks.committed_length(change.extents) for change in changes]
            resolved = self.check_upload(by, changes[0].path, options, 0)
        except FilesError:
            return False
        prefixes = [name_prefix(change.path.rpartition("/")[2]) for change in changes]
        if options is None or not self._can_create_all(resolved, prefixes):
            return False
        parent = resolved.directories[-1]
        mode, acl = acls.inherit(parent, options.mode, options.unmasked, is_directory=False)
        attributes = by.user, parent.group, mode, now_ms, now_ms, options.replication, options.block_size
        files = (File(self._ids.next(), *attributes, size, each.extents, acl) for each, size in zip(changes, sizes, strict=True))
        self._tree.put_siblings(resolved, zip(prefixes, files, strict=True), now_ms)
        self._blocks.update_references(b"".join([change.extents for change in changes]), options.replication, 1)
        return True

    def _can_create_all(self, resolved: ResolvedPath, prefixes: list[bytes]) -> bool:
        parent = resolved.directories[-1]
        if resolved.parents_missing or resolved.is_shared or parent.children + len(prefixes) > CHILDREN_MAX:
            return False
        if len({*prefixes} - _RESERVED_PREFIXES) < len(prefixes) or max(map(len, prefixes)) > NAME_BYTES_MAX:
            return False
        has_quota = any(each.name_quota is not None or each.space_quota is not None for each in resolved.directories)
        return not has_quota and all(self._tree.seek(parent, prefix).node is None for prefix in prefixes)

    def begin(self, change: BeginUpload, origin: ChangeOrigin) -> int:
        """Start an upload and return its lease id. If the file does not exist, an empty placeholder is created."""
        resolved = self.check_upload(change.by, change.path, change.creation, change.size)
        file = resolved.node
        if file is None:
            assert change.creation is not None
            resolved = self._names.make_parents(change.by, resolved, resolved.directories[-1].mode, None, origin.now_ms)
            with self._tree.unrecorded():  # The change feed leaves placeholders out, and knows them by their leases.
                file = self.create(change.by, resolved, change.creation, b"", origin.now_ms)
        return self._leases.grant(origin.node, file.id, change.path, resolved.node is None, change.by.token)

    def close(self, change: CompleteUpload, origin: ChangeOrigin) -> int:
        """Complete an upload: make the data that it has written to blocks part of its file, and end its lease."""
        lease = self.lease(change.lease, change.path)
        size = self._blocks.committed_length(change.extents)
        resolved = self.check_capacity(lease, change.creation, size, extents.count(change.extents))
        if change.creation is None or lease.made_file:
            self._append(resolved, change.extents, size, origin.now_ms)
        else:
            self.create(change.by, resolved, change.creation, change.extents, origin.now_ms)
        self._leases.end(lease)
        if lease.made_file and not size and self._tree.recorder is not None:  # Without its lease, it is an empty file.
            self._tree.update(self._tree.resolve(resolved.names))
        return 0

    def lease(self, lease_id: int, path: str) -> WriteLease:
        """Return an upload's lease. Raises FilesError if the lease has ended or the file was deleted."""
        if lease_id not in self._leases.all and self._tree.resolve(paths.split(path)).node is None:
            raise file_not_found(f"{path} (it was deleted while it was being written)")
        return self._leases.require(lease_id)

    def check_capacity(self, lease: WriteLease, creation: CreateOptions | None, size: int, count: int) -> ResolvedPath:
        """Check that the file being uploaded can take `size` bytes in `count` block ranges, and return its resolved path.

        Raises FilesError if that would exceed a quota or the maximum number of block ranges per file.
        """
        resolved = self._tree.resolve(paths.split(lease.path))
        assert isinstance(resolved.node, File) and resolved.node.id == lease.file, lease
        _check_extent_limit(count + (0 if creation else extents.count(resolved.node.extents)), lease.path)
        checks.check_quotas(resolved, 0, _quota_needed(resolved, None if lease.made_file else creation, size))
        return resolved

    def check_upload(self, by: Caller, path: str, creation: CreateOptions | None, size: int) -> ResolvedPath:
        """Check that the caller may upload `size` bytes to the path, and return the resolved path."""
        resolved = checks.resolve_for_write(self._tree, by, path)
        if isinstance(resolved.node, Directory):
            appending = f"Cannot append to directory {path}; already exists as a directory."
            raise FilesError(ErrorKind.EXISTS, f"{path} already exists as a directory" if creation else appending)
        if resolved.node is None and creation is not None:
            if resolved.parents_missing and not creation.parents and not resolved.has_file_ancestor:
                raise FilesError(ErrorKind.NOT_FOUND, f"Parent directory doesn't exist: {paths.parent(path)}")
            self._names.check_new(by, resolved, (size + -size % creation.block_size) * creation.replication)
            return resolved
        file = checks.require_file(resolved.node, path)
        if creation is not None:
            checks.check_parent_write(by, resolved)
        self._leases.check_not_leased(file, path, "CREATE_FILE" if creation else "APPEND_FILE")
        if creation is not None and not creation.overwrite:
            raise FilesError(ErrorKind.EXISTS, f"{path} for client {by.address} already exists")
        checks.check_access(by, file, path, checks.WRITE)
        checks.check_quotas(resolved, 0, _quota_needed(resolved, creation, size))
        return resolved

    def create(
        self, by: Caller, resolved: ResolvedPath, options: CreateOptions, content: bytes, now_ms: int, **overrides: object
    ) -> File:
        """Create or replace a file with the extents `content`, and its missing parents, without any check.

        `overrides` names inode fields that differ from those of an ordinary new file.
        """
        resolved = self._names.make_parents(by, resolved, resolved.directories[-1].mode, None, now_ms)
        parent = resolved.directories[-1]
        mode, acl = acls.inherit(parent, options.mode, options.unmasked, is_directory=False)
        attributes = by.user, parent.group, mode, now_ms, now_ms, options.replication, options.block_size
        file = replace(File(self._ids.next(), *attributes, extents.length(content), content, acl), **overrides)
        self._replace(resolved, file, now_ms)
        return file

    def _append(self, resolved: ResolvedPath, content: bytes, size: int, now_ms: int) -> None:
        file = checks.require_file(resolved.node, resolved.path)
        whole = file.extents + content
        _check_extent_limit(extents.count(whole), resolved.path)
        xattrs = without_digests(file) if size else file.xattrs
        self._tree.update(resolved, extents=whole, length=file.length + size, modified_ms=now_ms, xattrs=xattrs)
        self._blocks.update_references(content, file.replication, 1)

    def _replace(self, resolved: ResolvedPath, file: File, now_ms: int | None = None) -> None:
        self._tree.put(resolved, file, now_ms)
        self._tree.share(file)
        if resolved.node is not None:
            self._tree.release(resolved.node)

    # --- other operations -------------------------------------------------------------------------------------------------------

    def _resolve_writable(self, by: Caller, path: str, action: str) -> tuple[ResolvedPath, File]:
        resolved = checks.resolve_for_write(self._tree, by, path)
        file = checks.require_file(resolved.node, path)
        checks.check_access(by, file, path, checks.WRITE)
        self._leases.check_not_leased(file, path, action)
        return resolved, file

    def truncate(self, change: Truncate, origin: ChangeOrigin) -> int:
        """Shorten a file. Returns 1, which means that the truncation is complete."""
        resolved, file = self._resolve_writable(change.by, change.path, "TRUNCATE_FILE")
        if change.length > file.length:
            sizes = f"Current size: {file.length}, truncate size: {change.length}."
            raise FilesError(ErrorKind.HADOOP_ARGUMENT, f"Cannot truncate to a larger file size. {sizes}")
        if change.length < file.length:
            head = extents.subrange(file.extents, 0, change.length)
            file = replace(file, xattrs=without_digests(file))
            self._replace(
                resolved,
                replace(file, extents=head, length=change.length, modified_ms=origin.now_ms, truncations=file.truncations + 1),
            )
        return 1

    def concat(self, change: Concat, origin: ChangeOrigin) -> int:
        """Append the source files to the target by moving their block references, and delete the sources."""
        resolved, file = self._resolve_writable(change.by, change.path, "CONCAT")
        sources = [self._source(change, path) for path in change.sources]
        if len(set(change.sources)) < len(sources):
            raise FilesError(ErrorKind.HADOOP_ARGUMENT, "concat: at least two of the source files are the same")
        size = sum([source.length for source in sources])
        checks.check_quotas(resolved, 0, size * file.replication - sum([usage(source).space for source in sources]))
        self._append(resolved, b"".join([source.extents for source in sources]), size, origin.now_ms)
        for path in change.sources:
            self._names.remove(self._tree.resolve(paths.split(path)), origin.now_ms)
        return 0

    def _source(self, change: Concat, path: str) -> File:
        resolved = checks.resolve_for_write(self._tree, change.by, path)
        file = checks.require_file(resolved.node, path)
        checks.check_access(change.by, file, path, checks.READ)
        checks.check_parent_write(change.by, resolved)
        if paths.parent(path) != paths.parent(change.path):
            raise FilesError(
                ErrorKind.HADOOP_ARGUMENT, f"Source file {path} is not in the same directory with the target {change.path}"
            )
        if path == change.path:
            raise FilesError(ErrorKind.HADOOP_ARGUMENT, f"concat: the src file {path} is the same with the target file {path}")
        if not file.length or self._leases.lease_on(file) is not None:
            raise FilesError(ErrorKind.HADOOP_ARGUMENT, f"concat: source file {path} is invalid or empty or underConstruction")
        return file

    def set_replication(self, change: SetReplication, origin: ChangeOrigin) -> int:
        """Set a file's replication factor. Returns 1, or 0 if the path is not a file."""
        resolved = checks.resolve_for_write(self._tree, change.by, change.path)
        file = resolved.node
        if not isinstance(file, File):
            return 0
        checks.check_access(change.by, file, change.path, checks.WRITE)
        checks.check_quotas(resolved, 0, file.length * (change.replication - file.replication))
        self._replace(resolved, replace(file, replication=change.replication))
        return 1

    def relocate(self, change: RelocateExtents, origin: ChangeOrigin) -> int:
        """Point a file at another copy of some of its bytes, after compaction has rewritten them to other blocks.

        Returns 1, or 0 if the file has changed or its directory entry has moved meanwhile. The file's id is not compared, because
        equal block ranges hold equal bytes whichever file refers to them.
        """
        size = self._blocks.committed_length(change.new)
        assert size == extents.length(change.old), change
        leaf = self._tree.leaves.get(change.leaf)
        prefix = name_prefix(change.name)
        start = change.first * extents.SIZE
        file = None if leaf is None else self._tree.find_in_leaf(leaf, prefix)
        if leaf is None or not isinstance(file, File) or not file.extents.startswith(change.old, start):
            return 0
        content = file.extents[:start] + change.new + file.extents[start + len(change.old) :]
        self._tree.replace_entry(leaf, prefix, replace(file, extents=content))
        self._blocks.update_references(change.new, file.replication, 1)
        self._blocks.update_references(change.old, file.replication, -1)
        return 1
