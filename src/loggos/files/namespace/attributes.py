"""The rules for what is said about a file or folder: owner, permissions, times, quotas, extended attributes."""

from __future__ import annotations

from loggos.files.commands import (
    Asked,
    Caller,
    EditAcl,
    Moment,
    RemoveXattr,
    Rules,
    SetOwner,
    SetPermission,
    SetQuota,
    SetTimes,
    SetXattr,
)
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import XATTRS_MAX
from loggos.files.namespace import acls, checks
from loggos.files.namespace.records import STICKY, Folder, Node
from loggos.files.namespace.tree import Trail, Tree


def is_open_to(by: Caller, xattr: str) -> bool:
    return xattr.startswith("user.") or (by.is_super and xattr.startswith("trusted."))


def check_xattr(by: Caller, xattr: str) -> None:
    if not is_open_to(by, xattr):
        raise Refusal(Kind.DENIED, f"User doesn't have permission for xattr: {xattr}")


class Attributes:
    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self.rules: Rules = {
            SetPermission: self.set_permission, SetOwner: self.set_owner, SetTimes: self.set_times, SetQuota: self.set_quota,
            EditAcl: self.edit_acl, SetXattr: self.set_xattr, RemoveXattr: self.remove_xattr,
        }  # fmt: skip

    def _owned(self, change: Asked) -> tuple[Trail, Node]:
        trail = checks.reach(self._tree, change.by, change.path)
        checks.owner(change.by, node := checks.existing(trail), change.path)
        return trail, node

    def _writable(self, change: Asked) -> tuple[Trail, Node]:
        trail = checks.reach(self._tree, change.by, change.path)
        checks.access(change.by, node := checks.existing(trail), change.path, checks.WRITE)
        return trail, node

    def set_permission(self, change: SetPermission, moment: Moment) -> int:
        self._tree.amend(self._owned(change)[0], mode=change.mode)
        return 0

    def set_owner(self, change: SetOwner, moment: Moment) -> int:
        (trail, node), by = self._owned(change), change.by
        if not by.is_super and change.owner not in ("", by.user):
            raise Refusal(Kind.DENIED, f"User {by.user} is not a super user (non-super user cannot change owner).")
        if not by.is_super and change.group not in ("", *by.groups):
            raise Refusal(Kind.DENIED, f"User {by.user} does not belong to {change.group}")
        self._tree.amend(trail, owner=change.owner or node.owner, group=change.group or node.group)
        return 0

    def set_times(self, change: SetTimes, moment: Moment) -> int:
        given = {"modified_ms": change.modified_ms, "accessed_ms": change.accessed_ms}
        self._tree.amend(self._writable(change)[0], **{name: ms for name, ms in given.items() if ms >= 0})
        return 0

    def set_quota(self, change: SetQuota, moment: Moment) -> int:
        checks.superuser(change.by, "setQuota")
        checks.folder(trail := checks.reach(self._tree, change.by, change.path))
        given = {"name_quota": change.names, "space_quota": change.space}
        self._tree.amend(trail, **{name: None if quota < 0 else quota for name, quota in given.items() if quota is not None})
        return 0

    def edit_acl(self, change: EditAcl, moment: Moment) -> int:
        trail, node = self._owned(change)
        mode, acl = acls.edited(node, change.path, change.edit, change.entries)
        self._tree.amend(trail, mode=mode, acl=acl)
        return 0

    def _xattrs(self, change: SetXattr | RemoveXattr) -> tuple[Trail, dict[str, bytes]]:
        check_xattr(change.by, change.name)
        trail, node = self._writable(change)
        if isinstance(node, Folder) and node.mode & STICKY:
            checks.owner(change.by, node, change.path)
        return trail, dict(node.xattrs)

    def set_xattr(self, change: SetXattr, moment: Moment) -> int:
        (trail, xattrs), short = self._xattrs(change), change.name.partition(".")[2]
        if change.name in xattrs and not change.may_replace:
            raise Refusal(Kind.IO, f"XAttr: {short} already exists. The REPLACE flag must be specified.")
        if change.name not in xattrs and not change.may_create:
            raise Refusal(Kind.IO, f"XAttr: {short} does not exist. The CREATE flag must be specified.")
        xattrs[change.name] = change.value
        if len(xattrs) > XATTRS_MAX:
            raise Refusal(Kind.IO, f"Cannot add additional XAttr to inode, would exceed limit of {XATTRS_MAX}")
        self._tree.amend(trail, xattrs=tuple(xattrs.items()))
        return 0

    def remove_xattr(self, change: RemoveXattr, moment: Moment) -> int:
        trail, xattrs = self._xattrs(change)
        if xattrs.pop(change.name, None) is None:
            raise Refusal(Kind.IO, "No matching attributes found for remove operation")
        self._tree.amend(trail, xattrs=tuple(xattrs.items()))
        return 0
