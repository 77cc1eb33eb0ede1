"""Applies S3's changes of buckets and objects to the namespace.

A bucket is a top-level directory, and an object is a file below it. Commands name an object as `/BUCKET/KEY`, and only `resolve`
finds its inode (see object_names.py). An empty object whose key ends with a slash is a marker: an attribute of that directory.
Each change checks its condition, the permissions and the quotas in the log entry that applies it, so of two conditional writes
through any nodes only one succeeds.

Entries below FLAT_KEYS_LEVEL are applied without `has_flat_keys`: a key is exactly a path, and an empty directory is an object.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from loggos.files.blocks import extents
from loggos.files.blocks.manager import BlockManager
from loggos.files.commands import (
    GRANT_HOLDERS,
    Caller,
    ChangeHandlers,
    ChangeOrigin,
    Condition,
    CreateBucket,
    CreateOptions,
    Delete,
    DeleteBucket,
    DeleteObject,
    MakeDirectories,
    PutObject,
    PutPart,
    SetCors,
)
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.ids import UPLOADS
from loggos.files.limits import EXTENTS_MAX, NAME_BYTES_MAX, SLICE_ITEMS
from loggos.files.namespace import acls, checks, object_names, paths, traversal
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.directory_ops import DirectoryOps
from loggos.files.namespace.file_ops import FileOps
from loggos.files.namespace.inodes import Directory, File, Inode, usage
from loggos.files.namespace.leases import LeaseManager
from loggos.files.namespace.snapshots import SnapshotManager
from loggos.files.namespace.tree import InodeTree, ResolvedPath

UNCONDITIONAL: Final = Condition()
OBJECT_MODE: Final = 0o644


def no_such_key(path: str) -> FilesError:
    """Return the error for an object that does not exist."""
    return FilesError(ErrorKind.NO_KEY, f"The object {path} does not exist")


def check_extent_count(content: bytes, path: str) -> None:
    """Raise FilesError if these extents are too many for one file."""
    if extents.count(content) > EXTENTS_MAX:
        advice = "use fewer parts, or raise files.block_bytes"
        raise FilesError(ErrorKind.TOO_LARGE, f"The object {path} would have more than {EXTENTS_MAX} blocks: {advice}")


class ObjectOps:
    """Applies changes of buckets and objects. Its methods raise FilesError to reject a change."""

    def __init__(
        self,
        blocks: BlockManager,
        tree: InodeTree,
        leases: LeaseManager,
        snapshots: SnapshotManager,
        names: DirectoryOps,
        contents: FileOps,
        has_flat_keys: bool = True,
    ) -> None:
        self._has_flat_keys = has_flat_keys
        self._blocks = blocks
        self._tree = tree
        self._leases = leases
        self._snapshots = snapshots
        self._names = names
        self._contents = contents
        self.handlers: ChangeHandlers = {
            CreateBucket: self.create_bucket,
            DeleteBucket: self.delete_bucket,
            SetCors: self.set_cors,
            PutObject: self.put,
            DeleteObject: self.delete,
        }

    # --- lookups and checks -----------------------------------------------------------------------------------------------------

    def resolve(self, by: Caller, path: str) -> ResolvedPath:
        """Resolve a bucket, or `/BUCKET/KEY` to where that object is stored. The bucket must exist, and be traversable."""
        resolved = self._locate(path) if self._has_flat_keys else self._tree.resolve(paths.split(path.removesuffix("/")))
        checks.check_traverse(by, resolved)
        if len(resolved.directories) == 1 and not isinstance(resolved.node, Directory):
            raise FilesError(ErrorKind.NO_BUCKET, f"The bucket {resolved.names[0]} does not exist: create it first")
        return resolved

    def _locate(self, path: str) -> ResolvedPath:
        names = paths.split(object_names.tree_path(path))
        plain = self._tree.resolve(names)
        if plain.node is None or len(names) == 1:
            return plain
        if isinstance(plain.node, Directory):
            if not path.endswith("/"):
                return self._tree.resolve(object_names.displaced(names))
            content = self._tree.resolve([*names, object_names.OBJECT])
            return content if isinstance(content.node, File) else plain
        if path.endswith("/") or (path.endswith(object_names.OBJECT) and self._holds_another_key(plain)):
            plain.node = None
        return plain

    def _holds_another_key(self, file: ResolvedPath) -> bool:
        names = paths.split(object_names.plain_path(file.path))
        return len(names) > 1 and isinstance(self._tree.resolve(names).node, Directory)

    def is_object(self, node: Inode) -> bool:
        """Return whether S3 shows the inode as an object. It does not show the placeholder of an unfinished WebHDFS upload."""
        if isinstance(node, Directory):
            return bool(stored.xattr(node, stored.METADATA)) or not (self._has_flat_keys or node.children)
        if node.length:
            return True
        lease = self._leases.lease_on(node)
        return lease is None or not lease.made_file

    def object_at(self, resolved: ResolvedPath, path: str) -> Inode | None:
        """Return the object at `path`, which resolves to `resolved`, or None."""
        node = resolved.node
        fits = isinstance(node, Directory) == path.endswith("/") or (self._has_flat_keys and isinstance(node, File))
        return node if node is not None and fits and self.is_object(node) else None

    def check_condition(self, condition: Condition, node: Inode | None, path: str) -> None:
        """Raise FilesError unless the condition holds for `node`, the object at `path` or None."""
        if node is None:
            if condition.if_match:
                raise no_such_key(path)
        elif condition.if_absent or (condition.if_none_match and condition.if_none_match == stored.etag_of(node)):
            raise FilesError(ErrorKind.PRECONDITION, f"The object {path} already exists, so nothing was changed")
        elif condition.if_match not in ("", "*") and condition.if_match != stored.etag_of(node):
            raise FilesError(ErrorKind.PRECONDITION, f"The object {path} does not match the condition: read it again")

    def check_put(self, by: Caller, path: str, condition: Condition, space: int, as_file: bool = False) -> ResolvedPath:
        """Check that the caller may put an object that takes `space` bytes with its replicas, and return its resolved path.

        Like a rename onto it, replacing an object needs write permission on its directory, and none on the object. With
        `as_file`, the object will not be a marker even if it is empty.
        """
        resolved = self.resolve(by, path)
        node = resolved.node
        current = None if node is None else self.object_at(resolved, path)
        if self._has_flat_keys:
            resolved = self._target(by, path, resolved, as_file or space > 0)
            node = resolved.node
        elif resolved.has_file_ancestor or (node is not None and isinstance(node, Directory) != path.endswith("/")):
            other = f"{resolved.path_at(len(resolved.directories))} is a {'directory' if isinstance(node, Directory) else 'file'}"
            raise FilesError(ErrorKind.EXISTS, f"Cannot create {path}, because {other}: delete that, or use another key")
        if node is None:
            self._names.check_new(by, resolved, space)
        else:
            checks.check_parent_write(by, resolved)
        if isinstance(node, File):
            self._leases.check_not_leased(node, path, "replace")
            checks.check_quotas(resolved, 0, space - usage(node).space)
        self.check_condition(condition, current, path)
        return resolved

    def _target(self, by: Caller, path: str, resolved: ResolvedPath, as_file: bool) -> ResolvedPath:
        """Return where a put stores its object, as if a file that is in the way were already displaced."""
        if f"{object_names.OBJECT}/" in f"{path}/":
            reason = f"names that end in {object_names.OBJECT} are reserved"
            raise FilesError(ErrorKind.PATH, f"Cannot create {path}, because {reason}: use another key")
        is_marker = path.endswith("/") and not isinstance(resolved.node, File)
        if is_marker and as_file:
            if self.object_at(resolved, path) is not None:
                checks.check_parent_write(by, resolved)
            resolved = self._tree.resolve([*resolved.names, object_names.OBJECT])
            checks.check_traverse(by, resolved)
        if resolved.parents_missing or (is_marker and not as_file and resolved.node is None):
            first_directory = self._tree.resolve(resolved.names[: len(resolved.directories)])
            if isinstance(first_directory.node, File):
                checks.check_parent_write(by, first_directory)
                self._leases.check_not_leased(first_directory.node, first_directory.path, "make a directory of")
            beside = object_names.displaced(first_directory.names)
            if first_directory.node is not None or self._tree.resolve(beside).node is not None:  # whose key would change
                self._check_free(path, beside)
            resolved.has_file_ancestor = False
        elif resolved.names[-1].endswith(object_names.OBJECT) and not isinstance(resolved.node, File):
            self._check_free(path, resolved.names)
        return resolved

    def _check_free(self, path: str, names: Sequence[str]) -> None:
        """Check that a file can take the reserved path `names`, as the put of `path` requires."""
        is_long = len(names[-1].encode()) > NAME_BYTES_MAX
        if is_long or self._tree.resolve(names).node is not None:
            problem = f"has a name of more than {NAME_BYTES_MAX} bytes: use another key" if is_long else "exists: rename it"
            reason = f"an object that shares its name with a directory is stored as {paths.join(names)}, which {problem}"
            raise FilesError(ErrorKind.EXISTS, f"Cannot create {path}, because {reason}")

    def check_bucket_quota(self, resolved: ResolvedPath, space: int, names: int = 0) -> None:
        """Check that the bucket of `resolved` can take more bytes and names, besides the parts of its unfinished uploads."""
        if UPLOADS in self._tree.directories:
            parts = usage(self._tree.resolve(resolved.names[:1], UPLOADS).node)
            bucket = ResolvedPath(resolved.names, resolved.directories[:2])
            checks.check_quotas(bucket, names + parts.files if names else 0, space + parts.space if space > 0 else 0)

    def content_of(self, change: PutObject | PutPart) -> bytes:
        """Return the extents that a change stores: its own, which must be durable, or those of the file that it copies."""
        if (source := change.source) is None:
            self._blocks.committed_length(change.content)
            check_extent_count(change.content, change.path)
            return change.content
        file = self.resolve(change.by, source.path).node
        if not isinstance(file, File) or stored.version_of(file) != source.version:
            raise FilesError(ErrorKind.RETRY, f"{source.path} changed while it was being copied, and nothing was stored: retry")
        checks.check_access(change.by, file, source.path, checks.READ)
        return extents.subrange(file.extents, source.start, source.end)

    # --- buckets ----------------------------------------------------------------------------------------------------------------

    def create_bucket(self, change: CreateBucket, origin: ChangeOrigin) -> int:
        """Create a bucket, and record when."""
        resolved = checks.resolve_for_write(self._tree, change.by, change.path)
        if (node := resolved.node) is not None:
            # A user whose grants allow it to create the bucket shares it with the owner, like the users of one AWS account.
            is_own = change.by.is_super or change.by.user == node.owner or GRANT_HOLDERS in change.by.groups
            kind = ErrorKind.BUCKET_OWNED if is_own and isinstance(node, Directory) else ErrorKind.BUCKET_EXISTS
            raise FilesError(kind, f"Cannot create the bucket, because {change.path} already exists")
        self._names.make_directories(MakeDirectories(change.by, change.path), origin)
        self._tree.update(self._tree.resolve(resolved.names), xattrs=((stored.CREATED, b"%d" % origin.now_ms),))
        return 0

    def delete_bucket(self, change: DeleteBucket, origin: ChangeOrigin) -> int:
        """Delete an empty bucket, and abort its multipart uploads.

        Directories of other protocols outlast their objects, so a client that has deleted every listed key leaves them behind.
        If they are too many for one entry, the sender first names each of them in this command, which spares any object.
        """
        top = paths.join(paths.split(change.path)[:1])
        self.resolve(change.by, top)
        bucket = self._tree.resolve(paths.split(change.path)).node
        if not isinstance(bucket, Directory):
            return 0
        folders_max = SLICE_ITEMS if change.with_directories else 0
        for path, node in traversal.descendants(self._tree, change.path, bucket):
            if bucket.files or bucket.folders > folders_max or (path != top and stored.xattr(node, stored.METADATA)):
                advice = f"delete its objects first, or run `loggos fs rm -r {change.path}`, which also deletes unfinished files"
                raise FilesError(ErrorKind.NOT_EMPTY, f"The bucket is not empty: {advice}")
            if node is not bucket:
                checks.check_parent_write(change.by, checks.resolve_for_write(self._tree, change.by, path))
        return self._names.delete(Delete(change.by, change.path, recursive=True), origin)

    def set_cors(self, change: SetCors, origin: ChangeOrigin) -> int:
        """Store or remove a bucket's CORS rules, which requires write permission on it."""
        resolved = self.resolve(change.by, change.path)
        bucket = checks.require_directory(resolved)
        checks.check_access(change.by, bucket, change.path, checks.WRITE)
        self._tree.update(resolved, xattrs=stored.with_xattr(bucket, stored.CORS, change.rules))
        return 0

    # --- objects ----------------------------------------------------------------------------------------------------------------

    def put(self, change: PutObject, origin: ChangeOrigin) -> int:
        """Create or replace an object, and return its modification time."""
        content = self.content_of(change)
        space = extents.length(content) * change.creation.replication
        resolved = self.check_put(change.by, change.path, change.condition, space)
        self.check_bucket_quota(resolved, space - usage(resolved.node).space)
        if change.path.endswith("/") and not (self._has_flat_keys and resolved.names[-1] == object_names.OBJECT):
            self._put_marker(change, resolved, origin)
        else:
            self.publish(change.by, resolved, change.creation, content, change.metadata, origin.now_ms)
        return origin.now_ms

    def publish(
        self,
        by: Caller,
        resolved: ResolvedPath,
        creation: CreateOptions,
        content: bytes,
        metadata: stored.ObjectMetadata,
        now_ms: int,
    ) -> None:
        """Store a file with S3's metadata, and its missing parents, without any check.

        S3 cannot name permissions, so a replacement keeps them. It keeps the owner only if the caller could have written the file
        in place, so that no user can forge another's file.
        """
        resolved = self._make_implicit_parents(by, resolved, now_ms)
        attributes: dict[str, object] = {"xattrs": ((stored.METADATA, stored.encode(metadata)),)}
        if (old := resolved.node) is not None:
            owner = old.owner if by.is_super or acls.allows(old, by, checks.WRITE) else by.user
            attributes.update(owner=owner, group=old.group, mode=old.mode, acl=old.acl)
        self._contents.create(by, resolved, creation, content, now_ms, **attributes)
        if self._has_flat_keys and resolved.names[-1] == object_names.OBJECT:
            self._remove_marker(self._tree.resolve(resolved.names[:-1]))

    def _remove_marker(self, resolved: ResolvedPath) -> None:
        self._tree.update(resolved, xattrs=stored.with_xattr(checks.require_directory(resolved), stored.METADATA, b""))

    def _put_marker(self, change: PutObject, resolved: ResolvedPath, origin: ChangeOrigin) -> None:
        names = resolved.names
        self._make_implicit_parents(change.by, self._tree.resolve([*names, ""]), origin.now_ms)
        marker = self._tree.resolve(names)
        xattrs = stored.with_xattr(checks.require_directory(marker), stored.METADATA, stored.encode(change.metadata))
        self._tree.update(marker, xattrs=xattrs, modified_ms=origin.now_ms)

    def _make_implicit_parents(self, by: Caller, resolved: ResolvedPath, now_ms: int) -> ResolvedPath:
        if not resolved.parents_missing:
            return resolved
        first = self._tree.resolve(resolved.names[: len(resolved.directories)])
        if isinstance(first.node, File):
            self._names.move(first, self._tree.resolve(object_names.displaced(first.names)), now_ms)
        made = self._names.make_parents(by, resolved, resolved.directories[-1].mode, None, now_ms)
        for depth in range(len(resolved.directories), len(made.directories)):  # No snapshot shares these yet.
            directory = made.directories[depth]
            self._tree.set_attributes(made.names[:depth], replace(directory, xattrs=(stored.implicit_mark(directory),)))
        return self._tree.resolve(resolved.names)

    def delete(self, change: DeleteObject, origin: ChangeOrigin) -> int:
        """Delete an object if it exists. The directory of a marker stays unless it can be pruned."""
        resolved = self.resolve(change.by, change.path)
        if (node := self.object_at(resolved, change.path)) is None:
            return 0
        checks.check_parent_write(change.by, resolved)
        self.check_condition(change.condition, node, change.path)
        if isinstance(node, Directory):
            if node.children or self._has_flat_keys:
                self._remove_marker(resolved)
                self._prune(resolved.names, origin)
                return 0
            self._snapshots.check_no_snapshots(resolved.path)
        self._names.remove(resolved, origin.now_ms)
        if self._has_flat_keys and change.path.endswith("/"):  # Another protocol may have written the file over a marker.
            self._remove_marker(self._tree.resolve(resolved.names[:-1]))
        self._prune(resolved.names[:-1], origin)
        return 0

    def _prune(self, names: Sequence[str], origin: ChangeOrigin) -> None:
        for depth in range(len(names), 1, -1):
            resolved = self._tree.resolve(names[:depth])
            directory = checks.require_directory(resolved)
            if not self.is_prunable(directory):
                break
            self._names.remove(resolved, origin.now_ms)
            self._names.reinstate_object(directory, resolved.names, origin)

    def is_prunable(self, directory: Directory) -> bool:
        """Return whether a directory is empty, was created by S3, and has no marker or setting that would be lost with it."""
        has_quota = directory.name_quota is not None or directory.space_quota is not None
        if directory.children or has_quota or directory.id in self._snapshots.snapshottable:
            return False
        return directory.xattrs == (stored.implicit_mark(directory),)
