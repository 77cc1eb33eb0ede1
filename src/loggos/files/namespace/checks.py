"""What must hold before something is read or changed: permissions, quotas, names. Each raises Refusal in Hadoop's words."""

from __future__ import annotations

from typing import Final

from loggos.files.commands import Caller
from loggos.files.errors import Kind, Refusal, absent
from loggos.files.limits import CHILDREN_MAX, NAME_BYTES_MAX
from loggos.files.namespace import acls, paths
from loggos.files.namespace.records import STICKY, File, Folder, Node
from loggos.files.namespace.tree import Trail, Tree

READ, WRITE, EXECUTE = 4, 2, 1
_ACTIONS: Final = ("NONE", "EXECUTE", "WRITE", "WRITE_EXECUTE", "READ", "READ_EXECUTE", "READ_WRITE", "ALL")


def _shown(node: Node, path: str) -> str:
    letters = "".join([acls.LETTERS[node.mode >> shift & 7] for shift in (6, 3, 0)])
    if node.mode & STICKY:
        letters = letters[:-1] + "Tt"[node.mode & 1]
    return f'"{path}":{node.owner}:{node.group}:{"d" if isinstance(node, Folder) else "-"}{letters}'


def access(by: Caller, node: Node, path: str, wanted: int) -> None:
    if not by.is_super and not acls.allows(node, by, wanted):
        raise Refusal(Kind.DENIED, f"Permission denied: user={by.user}, access={_ACTIONS[wanted]}, inode={_shown(node, path)}")


def owner(by: Caller, node: Node, path: str) -> None:
    if not by.is_super and by.user != node.owner:
        raise Refusal(Kind.DENIED, f"Permission denied. user={by.user} is not the owner of inode={path}")


def superuser(by: Caller, operation: str) -> None:
    if not by.is_super:
        raise Refusal(Kind.DENIED, f"Access denied for user {by.user}. Superuser privilege is required for operation {operation}")


def traversal(by: Caller, trail: Trail) -> None:
    for depth, folder in enumerate(() if by.is_super else trail.folders):
        if not acls.allows(folder, by, EXECUTE):
            access(by, folder, trail.path_at(depth), EXECUTE)


def reach(tree: Tree, by: Caller, path: str) -> Trail:
    """The way to something that is to be changed."""
    names = paths.split(path)
    if paths.SNAPSHOTS in names[:-1]:
        raise Refusal(Kind.READ_ONLY, "Modification on a read-only snapshot is disallowed")
    trail = tree.walk(names)
    traversal(by, trail)
    return trail


def existing(trail: Trail) -> Node:
    if trail.node is None:
        raise Refusal(Kind.NOT_FOUND, f"Directory/File does not exist {trail.path}")
    return trail.node


def file(node: Node | None, path: str) -> File:
    if not isinstance(node, File):
        raise absent(path) if node is None else Refusal(Kind.NOT_FOUND, f"Path is not a file: {path}")
    return node


def folder(trail: Trail) -> Folder:
    if trail.node is None:
        raise Refusal(Kind.NOT_FOUND, f"Directory does not exist: {trail.path}")
    if not isinstance(trail.node, Folder):
        raise Refusal(Kind.NOT_FOLDER, f"`{trail.path}': Is not a directory")
    return trail.node


def below_file(trail: Trail, kind: Kind = Kind.BELOW_FILE) -> None:
    if trail.is_blocked:
        raise Refusal(kind, f"{trail.path_at(len(trail.folders))} (is not a directory)")


def entry_change(by: Caller, trail: Trail) -> None:
    """May this name be given or taken away? The nearest folder that exists says so."""
    if by.is_super:
        return
    parent, where, node = trail.folders[-1], trail.path_at(len(trail.folders) - 1), trail.node
    access(by, parent, where, WRITE)
    if node is not None:
        sticky(by, parent, node, trail.path)


def sticky(by: Caller, parent: Folder, node: Node, path: str) -> None:
    if parent.mode & STICKY and not by.is_super and by.user not in (parent.owner, node.owner):
        what = f"path={_shown(node, path)}, parent={_shown(parent, paths.parent(path))}"
        raise Refusal(Kind.DENIED, f"Permission denied by sticky bit: user={by.user}, {what}")


def new_names(trail: Trail) -> None:
    """Those of the path that do not exist."""
    for depth in range(len(trail.folders) - 1, len(trail.names)):
        name = trail.names[depth]
        if name == paths.SNAPSHOTS or (name == paths.RESERVED and not depth):
            raise Refusal(Kind.ILLEGAL, f'"{name}" is a reserved name.')
        if (size := len(name.encode())) > NAME_BYTES_MAX:
            what = f"The maximum path component name limit of {name} in directory {trail.path_at(depth)} is exceeded"
            raise Refusal(Kind.LONG_NAME, f"{what}: limit={NAME_BYTES_MAX} length={size}")


def one_more_child(trail: Trail) -> None:
    if trail.folders[-1].children >= CHILDREN_MAX:
        what = f"The directory item limit of {trail.path_at(len(trail.folders) - 1)} is exceeded"
        raise Refusal(Kind.FULL_FOLDER, f"{what}: limit={CHILDREN_MAX} items={trail.folders[-1].children}")


def quotas(trail: Trail, names: int, space: int, first: int = 0) -> None:
    """Have the folders on the way, from this depth, room for so much more?"""
    for depth, each in enumerate(trail.folders[first:], first):
        if each.name_quota is not None and names > 0 and (count := each.files + each.folders + 1 + names) > each.name_quota:
            what = f"The NameSpace quota (directories and files) of directory {trail.path_at(depth)} is exceeded"
            raise Refusal(Kind.NAME_QUOTA, f"{what}: quota={each.name_quota} file count={count}")
        if each.space_quota is not None and space > 0 and each.space + space > each.space_quota:
            what = f"quota = {_size(each.space_quota)} but diskspace consumed = {_size(each.space + space)}"
            raise Refusal(Kind.SPACE_QUOTA, f"The DiskSpace quota of {trail.path_at(depth)} is exceeded: {what}")


def _size(size: int) -> str:
    power = min(max(size.bit_length() - 1, 0) // 10, 6)
    unit = 1 << 10 * power
    return f"{size} B = {size / unit:.{2 if size % unit else 0}f} {' KMGTPE'[power].strip()}B"
