"""Applies the changes of S3 that leave all content as it is: the settings of a bucket, and the tags and ACL of an object.

This is part of the file system's replicated state machine. A bucket is a directory, and each of its settings is an extended
attribute. An object's tags and ACL are stored among its headers. `change.by` is the user who makes a change, and an empty
`change.value` removes the setting. The handlers return 0 because they have no result.
"""

from __future__ import annotations

from msgspec.structs import replace

from loggos.files.commands import ChangeHandlers, ChangeOrigin, SetBucketSetting, SetObjectHeader
from loggos.files.namespace import checks
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.object_ops import ObjectOps, no_such_key
from loggos.files.namespace.tree import InodeTree


class SettingOps:
    """Applies changes of settings. Its methods raise FilesError to reject a change."""

    def __init__(self, tree: InodeTree, objects: ObjectOps) -> None:
        self._tree = tree
        self._objects = objects
        self.handlers: ChangeHandlers = {SetBucketSetting: self.set_for_bucket, SetObjectHeader: self.set_header}

    def set_for_bucket(self, change: SetBucketSetting, origin: ChangeOrigin) -> int:
        """Store or remove a setting of a bucket, which requires write permission on it."""
        resolved = self._objects.resolve(change.by, change.path)
        bucket = checks.require_directory(resolved)
        checks.check_access(change.by, bucket, change.path, checks.WRITE)
        self._tree.update(resolved, xattrs=stored.with_xattr(bucket, change.name, change.value))
        return 0

    def set_header(self, change: SetObjectHeader, origin: ChangeOrigin) -> int:
        """Store or remove a header of an object, which requires the permission to read it and to replace it."""
        resolved = self._objects.resolve(change.by, change.path)
        if (node := self._objects.object_at(resolved, change.path)) is None:
            raise no_such_key(change.path)
        checks.check_access(change.by, node, change.path, checks.READ)
        checks.check_parent_write(change.by, resolved)
        metadata = stored.metadata_of(node)
        headers = tuple([(name, value) for name, value in metadata.headers if name != change.name])
        if change.value:
            headers += ((change.name, change.value),)
        if headers != metadata.headers:
            encoded = stored.encode(replace(metadata, headers=headers))
            self._tree.update(resolved, xattrs=stored.with_xattr(node, stored.METADATA, encoded))
        return 0
