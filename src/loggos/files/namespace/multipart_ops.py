"""Applies the changes of S3's multipart uploads.

Parts are files at /BUCKET/UPLOAD/NUMBER in a second tree, whose root is `UPLOADS`. No client's path and no snapshot reaches that
tree. But its leaves are in the same table as all others, so parts are repaired, compacted and backed up like any file, and they
outlive the node that received them.

Completion gives the parts' extents to the object and unlinks the upload in one log entry. An abort or a repeated part is
therefore applied either before it or to no upload at all, and cannot touch the object's data.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from loggos.files.blocks import extents
from loggos.files.commands import AbortMultipart, BeginMultipart, Caller, ChangeHandlers, ChangeOrigin, CompleteMultipart, PutPart
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.ids import UPLOADS, IdAllocator
from loggos.files.limits import UPLOADS_MAX
from loggos.files.namespace import acls, checks, traversal
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.inodes import Directory, File, Xattrs, usage
from loggos.files.namespace.object_ops import OBJECT_MODE, UNCONDITIONAL, ObjectOps, check_extent_count
from loggos.files.namespace.tree import InodeTree, ResolvedPath


class UploadInfo(NamedTuple):
    """An unfinished multipart upload, with what its first request said about the object."""

    key: str
    id: str
    owner: str
    started_ms: int
    headers: stored.Headers
    algorithm: str
    checksum_type: str


_decode_upload: Final = msgspec.msgpack.Decoder(UploadInfo).decode


def upload_id(number: int) -> str:
    """Return the id by which clients know an upload. Ids sort in the order in which the uploads began."""
    return f"{number:016x}"


def part_name(number: int) -> str:
    """Return the name of a part's file. Names sort by number."""
    return f"{number:05}"


def invalid_part(what: str) -> FilesError:
    """Return the error for a completion that names a part which the upload does not have."""
    return FilesError(ErrorKind.INVALID_PART, f"{what} was not uploaded, or has another ETag: list the parts, or upload it again")


def _check_shared(by: Caller, owner: str, target: ResolvedPath) -> None:
    """Check that the caller could read and replace the object that another user is uploading, as completing it would allow."""
    parent = target.directories[-1]
    mode, acl = acls.inherit(parent, OBJECT_MODE, None, is_directory=False)
    future = replace(target.node or File(0, owner, parent.group, mode, 0, 0, 1, 1, acl=acl), owner=owner)
    checks.check_access(by, future, target.path, checks.READ)
    checks.check_removable(by, parent, future, target.path)


class MultipartOps:
    """Applies the changes of multipart uploads. Its methods raise FilesError to reject a change."""

    def __init__(self, ids: IdAllocator, tree: InodeTree, objects: ObjectOps) -> None:
        self._ids = ids
        self._tree = tree
        self._objects = objects
        self.handlers: ChangeHandlers = {
            BeginMultipart: self.begin, PutPart: self.put_part, CompleteMultipart: self.complete, AbortMultipart: self.abort
        }  # fmt: skip

    # --- lookups and checks -----------------------------------------------------------------------------------------------------

    def resolve(self, *names: str) -> ResolvedPath:
        """Resolve a path in the tree of uploads. The first upload creates that tree, because earlier releases have none."""
        if UPLOADS not in self._tree.directories:
            return ResolvedPath(names, [], parents_missing=len(names))
        return self._tree.resolve(names, UPLOADS)

    def buckets(self) -> Iterator[str]:
        """Yield the names of the buckets that have had uploads. The state may change during the iteration."""
        root = self.resolve().node
        if isinstance(root, Directory):
            yield from (name for name, _ in traversal.children(self._tree, root))

    def uploads_in(self, bucket: str) -> Iterator[UploadInfo]:
        """Yield a bucket's unfinished uploads, oldest first. The state may change during the iteration."""
        uploads = self.resolve(bucket).node
        if isinstance(uploads, Directory):
            yield from (_decode_upload(stored.xattr(node, stored.UPLOAD)) for _, node in traversal.children(self._tree, uploads))

    def find(self, by: Caller, path: str, upload: str) -> tuple[ResolvedPath, UploadInfo]:
        """Return the directory and the description of an upload to `path`, which the caller must be allowed to write."""
        target = self._objects.resolve(by, path)
        checks.check_parent_write(by, target)
        _, bucket, key = path.split("/", 2)
        resolved = self.resolve(bucket, upload if upload.isalnum() else "")
        info = None if resolved.node is None else _decode_upload(stored.xattr(resolved.node, stored.UPLOAD))
        if info is None or info.key != key:
            reason = "it was completed or aborted, or has expired"
            raise FilesError(ErrorKind.NO_UPLOAD, f"The multipart upload to {path} does not exist: {reason}")
        if by.user != info.owner:
            _check_shared(by, info.owner, target)
        return resolved, info

    def check_part(self, by: Caller, path: str, upload: str, number: int, space: int) -> ResolvedPath:
        """Check that the caller may store a part that takes `space` bytes with its replicas, and return its resolved path."""
        part = self.resolve(*self.find(by, path, upload)[0].names, part_name(number))
        target = self._objects.resolve(by, path)
        added = space - usage(part.node).space
        self._objects.check_bucket_quota(target, added, part.node is None)
        checks.check_quotas(target, 0, part.directories[-1].space + added - usage(target.node).space)
        return part

    def completed(self, by: Caller, path: str, upload: str, etag: str) -> stored.ObjectMetadata | None:
        """Return the metadata of the object at `path` if this upload has created it with this ETag, and otherwise None."""
        node = self._objects.resolve(by, path).node
        metadata = None if node is None else stored.metadata_of(node)
        return metadata if metadata is not None and upload and (metadata.upload, metadata.etag) == (upload, etag) else None

    # --- change handlers --------------------------------------------------------------------------------------------------------

    def begin(self, change: BeginMultipart, origin: ChangeOrigin) -> int:
        """Start an upload, and return its number."""
        self._objects.check_put(change.by, change.path, UNCONDITIONAL, 0, as_file=True)
        _, bucket, key = change.path.split("/", 2)
        uploads = self.resolve(bucket).node
        if isinstance(uploads, Directory) and uploads.children >= UPLOADS_MAX:
            reason = f"The bucket {bucket} has {UPLOADS_MAX} unfinished multipart uploads, the limit: complete or abort some"
            raise FilesError(ErrorKind.DIRECTORY_FULL, reason)
        if UPLOADS not in self._tree.directories:
            self._tree.directories.put(Directory(UPLOADS, UPLOADS, "", "", 0, origin.now_ms))
        if uploads is None:
            self._make_directory(self.resolve(bucket), self._ids.next(), origin.now_ms)
        number = self._ids.next()
        name = upload_id(number)
        info = UploadInfo(key, name, change.by.user, origin.now_ms, change.headers, change.algorithm, change.checksum_type)
        self._make_directory(self.resolve(bucket, name), number, origin.now_ms, ((stored.UPLOAD, stored.encode(info)),))
        return number

    def _make_directory(self, resolved: ResolvedPath, number: int, now_ms: int, xattrs: Xattrs = ()) -> None:
        directory = Directory(number, number, "", "", 0, now_ms, xattrs=xattrs)
        self._tree.directories.put(directory)
        self._tree.put(resolved, directory)

    def put_part(self, change: PutPart, origin: ChangeOrigin) -> int:
        """Create or replace a part, and return its modification time."""
        content = self._objects.content_of(change)
        space = extents.length(content) * change.creation.replication
        part = self.check_part(change.by, change.path, change.upload, change.number, space)
        self._objects.publish(change.by, part, change.creation, content, change.metadata, origin.now_ms)
        return origin.now_ms

    def complete(self, change: CompleteMultipart, origin: ChangeOrigin) -> int:
        """Create the object from its parts, and end the upload. Repeating this changes nothing."""
        if self.completed(change.by, change.path, change.upload, change.metadata.etag):
            return 0
        upload, _ = self.find(change.by, change.path, change.upload)
        uploaded = {int(name): part for name, part in traversal.children(self._tree, checks.require_directory(upload))}
        parts = [part for part in map(uploaded.get, change.numbers) if isinstance(part, File)]
        metadata = self.joined_metadata(change, parts)
        content = extents.coalesce(b"".join([part.extents for part in parts]))  # or each copy in parts would add extents
        check_extent_count(content, change.path)
        space = sum([part.length for part in parts]) * change.creation.replication
        target = self._objects.check_put(change.by, change.path, change.condition, space, as_file=True)
        self._objects.publish(change.by, target, change.creation, content, metadata, origin.now_ms)
        self.unlink(upload)
        return 0

    def joined_metadata(self, change: CompleteMultipart, parts: list[File]) -> stored.ObjectMetadata:
        """Return the metadata of the completed object. Raises FilesError if a named part is missing or was replaced."""
        described = [stored.metadata_of(part) for part in parts]
        if stored.multipart_etag([each.etag for each in described]) != change.metadata.etag:  # which includes their number
            raise invalid_part("A part")
        kept = [(number, part.length, each.checksum) for number, part, each in zip(change.numbers, parts, described, strict=True)]
        sources = stored.copy_sources([path for each in described for path in each.copied_from])
        return replace(change.metadata, upload=change.upload, parts=stored.encode(kept), copied_from=sources)

    def abort(self, change: AbortMultipart, origin: ChangeOrigin) -> int:
        """Discard an upload and its parts. Returns 1, or 0 if it has not been idle for long enough."""
        upload, _ = self.find(change.by, change.path, change.upload)
        if change.idle_ms and origin.now_ms - checks.require_directory(upload).modified_ms < change.idle_ms:
            return 0
        self.unlink(upload)
        return 1

    def unlink(self, upload: ResolvedPath) -> None:
        """Remove an upload. Later log entries release its parts, like the files of any deleted directory."""
        self._tree.put(upload, None)
        self._tree.release(checks.require_directory(upload))
