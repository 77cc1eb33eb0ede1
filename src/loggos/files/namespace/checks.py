"""The preconditions of reads and changes: permissions, quotas and valid names.

A failed check raises FilesError with Hadoop's message.
"""

from __future__ import annotations

from typing import Final

from loggos.files.commands import GRANT_HOLDERS, Caller
from loggos.files.errors import ErrorKind, FilesError, file_not_found
from loggos.files.limits import CHILDREN_MAX, NAME_BYTES_MAX
from loggos.files.namespace import acls, paths
from loggos.files.namespace.inodes import STICKY, Directory, File, Inode
from loggos.files.namespace.tree import InodeTree, ResolvedPath

READ, WRITE, EXECUTE = 4, 2, 1
_INSIDE_SNAPSHOT: Final = f"/{paths.SNAPSHOTS}/"
_ACTIONS: Final = ("NONE", "EXECUTE", "WRITE", "WRITE_EXECUTE", "READ", "READ_EXECUTE", "READ_WRITE", "ALL")


def _describe_inode(node: Inode, path: str) -> str:
    letters = "".join([acls.PERMISSION_STRINGS[node.mode >> shift & 7] for shift in (6, 3, 0)])
    if node.mode & STICKY:
        letters = letters[:-1] + "Tt"[node.mode & 1]
    return f'"{path}":{node.owner}:{node.group}:{"d" if isinstance(node, Directory) else "-"}{letters}'


def writes_by_grant(by: Caller, node: Inode) -> bool:
    """Return whether the user `by` may write the directory `node` only through a cluster-level grant, not by its mode or ACL.

    A grant substitutes for the write bit only if the directory's owner has that bit, and `by` has read and execute permission.
    """
    is_open = GRANT_HOLDERS in by.groups and isinstance(node, Directory) and bool(node.mode >> 6 & WRITE)
    return is_open and acls.allows(node, by, READ | EXECUTE) and not acls.allows(node, by, READ | WRITE | EXECUTE)


def check_access(by: Caller, node: Inode, path: str, wanted: int) -> None:
    """Raise FilesError unless the user `by` has the rwx permission bits `wanted` on `node`, the inode at `path`."""
    if not by.is_super and not acls.allows(node, by, wanted) and not writes_by_grant(by, node):
        raise FilesError(
            ErrorKind.ACCESS_DENIED,
            f"Permission denied: user={by.user}, access={_ACTIONS[wanted]}, inode={_describe_inode(node, path)}",
        )


def check_owner(by: Caller, node: Inode, path: str) -> None:
    """Raise FilesError unless the user `by` owns `node`, the inode at `path`, or is the superuser."""
    if not by.is_super and by.user != node.owner:
        raise FilesError(ErrorKind.ACCESS_DENIED, f"Permission denied. user={by.user} is not the owner of inode={path}")


def check_superuser(by: Caller, operation: str) -> None:
    """Check that the caller is the superuser."""
    if not by.is_super:
        raise FilesError(
            ErrorKind.ACCESS_DENIED,
            f"Access denied for user {by.user}. Superuser privilege is required for operation {operation}",
        )


def check_traverse(by: Caller, resolved: ResolvedPath) -> None:
    """Check that the caller has execute permission on every ancestor directory."""
    if by.is_super:
        return
    for depth, directory in enumerate(resolved.directories):
        if not acls.allows(directory, by, EXECUTE):
            check_access(by, directory, resolved.path_at(depth), EXECUTE)


def resolve_for_write(tree: InodeTree, by: Caller, path: str, beside: ResolvedPath | None = None) -> ResolvedPath:
    """Resolve a path that is about to be changed.

    The caller must be able to traverse it, and it must not be inside a snapshot. `beside` is a likely sibling, which this
    function has resolved for the same caller.
    """
    names = paths.split(path)
    if _INSIDE_SNAPSHOT in path:
        raise FilesError(ErrorKind.READ_ONLY, "Modification on a read-only snapshot is disallowed")
    resolved = tree.resolve(names) if beside is None else tree.resolve_beside(beside, names)
    is_checked = beside is not None and resolved.directories is beside.directories
    if not is_checked:
        check_traverse(by, resolved)
    return resolved


def require_inode(resolved: ResolvedPath) -> Inode:
    """Return the inode at the path, which must exist."""
    if resolved.node is None:
        raise FilesError(ErrorKind.NOT_FOUND, f"Directory/File does not exist {resolved.path}")
    return resolved.node


def require_file(node: Inode | None, path: str) -> File:
    """Return the inode, which must be a file."""
    if not isinstance(node, File):
        raise file_not_found(path) if node is None else FilesError(ErrorKind.NOT_FOUND, f"Path is not a file: {path}")
    return node


def require_directory(resolved: ResolvedPath) -> Directory:
    """Return the inode at the path, which must be a directory."""
    if resolved.node is None:
        raise FilesError(ErrorKind.NOT_FOUND, f"Directory does not exist: {resolved.path}")
    if not isinstance(resolved.node, Directory):
        raise FilesError(ErrorKind.NOT_DIRECTORY, f"`{resolved.path}': Is not a directory")
    return resolved.node


def check_parent_is_directory(resolved: ResolvedPath, kind: ErrorKind = ErrorKind.PARENT_NOT_DIRECTORY) -> None:
    """Check that no ancestor of the path is a file."""
    if resolved.has_file_ancestor:
        raise FilesError(kind, f"{resolved.path_at(len(resolved.directories))} (is not a directory)")


def check_parent_write(by: Caller, resolved: ResolvedPath) -> None:
    """Check that the caller may create or remove the path, which needs write permission on its nearest existing ancestor."""
    if by.is_super:
        return
    parent = resolved.directories[-1]
    where = resolved.path_at(len(resolved.directories) - 1)
    node = resolved.node
    check_access(by, parent, where, WRITE)
    if node is not None:
        check_removable(by, parent, node, resolved.path)


def check_removable(by: Caller, parent: Directory, node: Inode, path: str) -> None:
    """Raise FilesError unless the user `by`, who may write the directory `parent`, may also remove `node` from it.

    The sticky bit prevents that, as in POSIX. A user whose write access to `parent` comes only from a cluster-level grant must
    also own `node` or be able to read it, so that a grant does not let it delete the private files of others.
    """
    if by.user != node.owner and writes_by_grant(by, parent):
        check_access(by, node, path, READ)
    if parent.mode & STICKY and not by.is_super and by.user not in (parent.owner, node.owner):
        what = f"path={_describe_inode(node, path)}, parent={_describe_inode(parent, paths.parent(path))}"
        raise FilesError(ErrorKind.ACCESS_DENIED, f"Permission denied by sticky bit: user={by.user}, {what}")


def check_new_names(resolved: ResolvedPath) -> None:
    """Check that the path components that do not exist yet are neither reserved nor too long."""
    for depth in range(len(resolved.directories) - 1, len(resolved.names)):
        name = resolved.names[depth]
        if name == paths.SNAPSHOTS or (name == paths.RESERVED and not depth):
            raise FilesError(ErrorKind.HADOOP_ARGUMENT, f'"{name}" is a reserved name.')
        if (size := len(name.encode())) > NAME_BYTES_MAX:
            what = f"The maximum path component name limit of {name} in directory {resolved.path_at(depth)} is exceeded"
            raise FilesError(ErrorKind.LONG_NAME, f"{what}: limit={NAME_BYTES_MAX} length={size}")


def check_child_limit(resolved: ResolvedPath) -> None:
    """Check that the path's nearest existing ancestor has not reached the maximum number of entries per directory."""
    if resolved.directories[-1].children >= CHILDREN_MAX:
        what = f"The directory item limit of {resolved.path_at(len(resolved.directories) - 1)} is exceeded"
        raise FilesError(ErrorKind.DIRECTORY_FULL, f"{what}: limit={CHILDREN_MAX} items={resolved.directories[-1].children}")


def check_quotas(resolved: ResolvedPath, names: int, space: int, first: int = 0) -> None:
    """Raise FilesError if `names` more inodes or `space` more bytes at the path `resolved` would exceed a directory's quota.

    Only the ancestor directories at depth `first` or deeper are checked, where the root has depth 0.
    """
    for depth, each in enumerate(resolved.directories[first:], first):
        if each.name_quota is not None and names > 0:
            count = each.files + each.folders + 1 + names
            if count > each.name_quota:
                what = f"The NameSpace quota (directories and files) of directory {resolved.path_at(depth)} is exceeded"
                raise FilesError(ErrorKind.NAME_QUOTA, f"{what}: quota={each.name_quota} file count={count}")
        if each.space_quota is not None and space > 0 and each.space + space > each.space_quota:
            what = f"quota = {_format_size(each.space_quota)} but diskspace consumed = {_format_size(each.space + space)}"
            raise FilesError(ErrorKind.SPACE_QUOTA, f"The DiskSpace quota of {resolved.path_at(depth)} is exceeded: {what}")


def _format_size(size: int) -> str:
    power = min(max(size.bit_length() - 1, 0) // 10, 6)
    unit = 1 << 10 * power
    return f"{size} B = {size / unit:.{2 if size % unit else 0}f} {' KMGTPE'[power].strip()}B"
