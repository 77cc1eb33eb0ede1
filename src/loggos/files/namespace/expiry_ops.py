"""Deletes the S3 objects and multipart uploads that lifecycle rules have expired. This is part of the replicated state machine.

A background *scan* finds the candidates, and proposes a change for each. An object or a rule may change before that is applied,
so the handlers here check again. They take the earlier of two times as the present: `change.agreed_ms`, which a majority of the
nodes' clocks had reached at the scan, and `origin.now_ms`, the time of the log entry. So one fast clock deletes nothing early.
"""

from __future__ import annotations

from typing import ClassVar

import msgspec
from msgspec.structs import replace

from loggos.files.commands import ChangeHandlers, ChangeOrigin, DeleteObject, ExpireObject, ExpireUpload, RecordExpiryScan
from loggos.files.ids import UPLOADS
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.inodes import Directory, File, Inode
from loggos.files.namespace.leases import LeaseManager
from loggos.files.namespace.lifecycle import DAY_MS, Lifecycle, decode_lifecycle
from loggos.files.namespace.multipart_ops import MultipartOps
from loggos.files.namespace.object_ops import UNCONDITIONAL, ObjectOps
from loggos.files.namespace.tree import InodeTree


def fingerprint(node: Inode) -> str:
    """Return a value that changes with an object's content, time and tags."""
    content = stored.version_of(node) if isinstance(node, File) else node.id
    return stored.opaque_etag(content, node.modified_ms, dict(stored.metadata_of(node).headers).get(stored.TAGS_HEADER, ""))


class ExpiryOps:
    """Applies expiries, with the permissions of the user who set the rules (`Lifecycle.by`).

    `expire_object` and `expire_upload` return 1 if they removed something and otherwise 0. They raise FilesError if that user
    may not remove it.
    """

    DAY_MS: ClassVar[int] = DAY_MS  # The simulator has shorter days.

    def __init__(self, tree: InodeTree, leases: LeaseManager, objects: ObjectOps, multipart: MultipartOps) -> None:
        self._tree = tree
        self._leases = leases
        self._objects = objects
        self._multipart = multipart
        self.handlers: ChangeHandlers = {
            ExpireObject: self.expire_object, ExpireUpload: self.expire_upload, RecordExpiryScan: self.record_scan
        }  # fmt: skip

    def lifecycle(self, bucket: str) -> Lifecycle:
        """Return a bucket's rules. A missing bucket has none."""
        node = self._tree.resolve([bucket]).node
        return decode_lifecycle(b"" if node is None else stored.xattr(node, stored.LIFECYCLE))

    def is_due(self, lifecycle: Lifecycle, key: str, node: Inode, now_ms: int) -> bool:
        """Return whether a rule has expired an object, and no client is writing it."""
        expiry = lifecycle.expiry(key, node, self.DAY_MS)
        if expiry is None or expiry.due_ms > now_ms:
            return False
        is_being_written = isinstance(node, File) and self._leases.lease_on(node)
        return not is_being_written

    def expire_object(self, change: ExpireObject, origin: ChangeOrigin) -> int:
        """Delete an object that is unchanged since the scan, and has expired by the current rules."""
        lifecycle = self.lifecycle(change.bucket)
        if not lifecycle.rules:
            return 0
        node = self._objects.object_at(self._objects.resolve(lifecycle.by, change.path), change.path)
        if node is None or fingerprint(node) != change.fingerprint:
            return 0
        if not self.is_due(lifecycle, change.key, node, min(change.agreed_ms, origin.now_ms)):
            return 0
        self._objects.delete(DeleteObject(lifecycle.by, change.path, UNCONDITIONAL), origin)
        return 1

    def expire_upload(self, change: ExpireUpload, origin: ChangeOrigin) -> int:
        """Abort a multipart upload that has expired by the current rules."""
        lifecycle = self.lifecycle(change.bucket)
        if not lifecycle.rules or self._multipart.resolve(change.bucket, change.upload).node is None:
            return 0
        upload, info = self._multipart.find(lifecycle.by, change.path, change.upload)
        if not lifecycle.aborts(change.key, info.started_ms, min(change.agreed_ms, origin.now_ms), self.DAY_MS):
            return 0
        self._multipart.unlink(upload)
        return 1

    def last_scan(self) -> RecordExpiryScan | None:
        """Return what the latest scan has recorded, or None if it found no rules."""
        root = self._tree.directories.get(UPLOADS)
        encoded = b"" if root is None else stored.xattr(root, stored.EXPIRY_SCAN)
        return msgspec.msgpack.decode(encoded, type=RecordExpiryScan) if encoded else None

    def record_scan(self, change: RecordExpiryScan, origin: ChangeOrigin) -> int:
        """Store a scan's progress, or erase it if `agreed_ms` is 0.

        The record is an attribute of the hidden directory that holds the multipart uploads, which no client's path can reach.
        """
        root = self._tree.directories.get(UPLOADS) or Directory(UPLOADS, UPLOADS, "", "", 0, origin.now_ms)
        encoded = change.encoded() if change.agreed_ms else b""
        self._tree.directories.put(replace(root, xattrs=stored.with_xattr(root, stored.EXPIRY_SCAN, encoded)))
        return 0
