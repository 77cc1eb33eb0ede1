"""Applies the replicated log's changes to inode attributes: owner, permissions, times, quotas, ACLs and extended attributes."""

from __future__ import annotations

from loggos.files.commands import (
    Caller,
    ChangeHandlers,
    ChangeOrigin,
    EditAcl,
    RemoveXattr,
    RestoreObjectMetadata,
    SetOwner,
    SetPermission,
    SetQuota,
    SetTimes,
    SetXattr,
    UserChange,
)
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import XATTRS_MAX
from loggos.files.namespace import acls, checks
from loggos.files.namespace.inodes import STICKY, Directory, Inode
from loggos.files.namespace.tree import InodeTree, ResolvedPath


def may_access_xattr(by: Caller, xattr: str) -> bool:
    """Return whether the caller may use the namespace of this extended attribute."""
    return xattr.startswith("user.") or (by.is_super and xattr.startswith("trusted."))


def check_xattr(by: Caller, xattr: str) -> None:
    """Raise FilesError unless the caller may use the namespace of this extended attribute."""
    if not may_access_xattr(by, xattr):
        raise FilesError(ErrorKind.ACCESS_DENIED, f"User doesn't have permission for xattr: {xattr}")


class AttributeOps:
    """Applies changes to the attributes of inodes, such as owner or ACL. Each method returns 0, or raises FilesError."""

    def __init__(self, tree: InodeTree) -> None:
        self._tree = tree
        self.handlers: ChangeHandlers = {
            SetPermission: self.set_permission, SetOwner: self.set_owner, SetTimes: self.set_times, SetQuota: self.set_quota,
            EditAcl: self.edit_acl, SetXattr: self.set_xattr, RemoveXattr: self.remove_xattr,
            RestoreObjectMetadata: self.restore_object_metadata,
        }  # fmt: skip

    def _resolve_owned(self, change: UserChange) -> tuple[ResolvedPath, Inode]:
        resolved = checks.resolve_for_write(self._tree, change.by, change.path)
        node = checks.require_inode(resolved)
        checks.check_owner(change.by, node, change.path)
        return resolved, node

    def _resolve_writable(self, change: UserChange) -> tuple[ResolvedPath, Inode]:
        resolved = checks.resolve_for_write(self._tree, change.by, change.path)
        node = checks.require_inode(resolved)
        checks.check_access(change.by, node, change.path, checks.WRITE)
        return resolved, node

    def set_permission(self, change: SetPermission, origin: ChangeOrigin) -> int:
        """Set an inode's permission bits. The caller must be its owner or the superuser."""
        self._tree.update(self._resolve_owned(change)[0], mode=change.mode)
        return 0

    def set_owner(self, change: SetOwner, origin: ChangeOrigin) -> int:
        """Set the owner and the group. Only the superuser may give an inode to another user."""
        resolved, node = self._resolve_owned(change)
        by = change.by
        if not by.is_super and change.owner not in ("", by.user):
            raise FilesError(ErrorKind.ACCESS_DENIED, f"User {by.user} is not a super user (non-super user cannot change owner).")
        if not by.is_super and change.group not in ("", *by.groups):
            raise FilesError(ErrorKind.ACCESS_DENIED, f"User {by.user} does not belong to {change.group}")
        self._tree.update(resolved, owner=change.owner or node.owner, group=change.group or node.group)
        return 0

    def set_times(self, change: SetTimes, origin: ChangeOrigin) -> int:
        """Set the modification and access times, which requires write permission."""
        given = {"modified_ms": change.modified_ms, "accessed_ms": change.accessed_ms}
        self._tree.update(self._resolve_writable(change)[0], **{name: ms for name, ms in given.items() if ms >= 0})
        return 0

    def set_quota(self, change: SetQuota, origin: ChangeOrigin) -> int:
        """Set or clear a directory's quotas, which requires the superuser."""
        checks.check_superuser(change.by, "setQuota")
        resolved = checks.resolve_for_write(self._tree, change.by, change.path)
        checks.require_directory(resolved)
        given = {"name_quota": change.names, "space_quota": change.space}
        self._tree.update(resolved, **{name: None if quota < 0 else quota for name, quota in given.items() if quota is not None})
        return 0

    def edit_acl(self, change: EditAcl, origin: ChangeOrigin) -> int:
        """Edit an inode's ACL. The caller must be its owner or the superuser."""
        resolved, node = self._resolve_owned(change)
        mode, acl = acls.apply_edit(node, change.path, change.edit, change.entries)
        self._tree.update(resolved, mode=mode, acl=acl)
        return 0

    def restore_object_metadata(self, change: RestoreObjectMetadata, origin: ChangeOrigin) -> int:
        """Set S3's extended attributes, which requires the superuser."""
        checks.check_superuser(change.by, "restoreObjectMetadata")
        resolved, node = self._resolve_owned(change)
        self._tree.update(resolved, xattrs=tuple(dict(node.xattrs + change.xattrs).items()))
        return 0

    def _xattrs(self, change: SetXattr | RemoveXattr) -> tuple[ResolvedPath, dict[str, bytes]]:
        check_xattr(change.by, change.name)
        resolved, node = self._resolve_writable(change)
        if isinstance(node, Directory) and node.mode & STICKY:
            checks.check_owner(change.by, node, change.path)
        return resolved, dict(node.xattrs)

    def set_xattr(self, change: SetXattr, origin: ChangeOrigin) -> int:
        """Create or replace an extended attribute, as the change's flags allow."""
        resolved, xattrs = self._xattrs(change)
        short = change.name.partition(".")[2]
        if change.name in xattrs and not change.may_replace:
            raise FilesError(ErrorKind.IO, f"XAttr: {short} already exists. The REPLACE flag must be specified.")
        if change.name not in xattrs and not change.may_create:
            raise FilesError(ErrorKind.IO, f"XAttr: {short} does not exist. The CREATE flag must be specified.")
        xattrs[change.name] = change.value
        if sum([not name.startswith("system.") for name in xattrs]) > XATTRS_MAX:
            raise FilesError(ErrorKind.IO, f"Cannot add additional XAttr to inode, would exceed limit of {XATTRS_MAX}")
        self._tree.update(resolved, xattrs=tuple(xattrs.items()))
        return 0

    def remove_xattr(self, change: RemoveXattr, origin: ChangeOrigin) -> int:
        """Remove an extended attribute, which must exist."""
        resolved, xattrs = self._xattrs(change)
        if xattrs.pop(change.name, None) is None:
            raise FilesError(ErrorKind.IO, "No matching attributes found for remove operation")
        self._tree.update(resolved, xattrs=tuple(xattrs.items()))
        return 0
