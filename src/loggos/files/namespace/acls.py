"""POSIX access control lists as HDFS keeps them.

A node's `mode` has the entries of its owner and of others. Its group digit is the group's entry or, once there is a list, the
mask. `acl` has the rest as GETACLSTATUS shows it: "user:bob:rw-", "group::r-x", "default:other::---".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from loggos.files.commands import AclEdit, Caller
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import ACL_ENTRIES_MAX
from loggos.files.namespace.records import STICKY, Folder, Node

Whom = tuple[str, str]  # kind, name
Entries = dict[Whom, int]
Stored = tuple[int, tuple[str, ...]]  # mode, acl

OWNER, GROUP, MASK, OTHER = ("user", ""), ("group", ""), ("mask", ""), ("other", "")
LETTERS: Final = ("---", "--x", "-w-", "-wx", "r--", "r-x", "rw-", "rwx")
_BASE: Final = (OWNER, GROUP, OTHER)
_ORDER: Final = ("user", "group", "mask", "other")
_DEFAULT: Final = "default:"


def _parsed(texts: Iterable[str]) -> tuple[Entries, Entries]:
    """For access, and the defaults."""
    found: tuple[Entries, Entries] = {}, {}
    for text in texts:
        kind, name, letters = text.removeprefix(_DEFAULT).split(":")
        found[text.startswith(_DEFAULT)][kind, name] = LETTERS.index(letters or "---")
    return found


def _texts(entries: Entries, scope: str = "") -> list[str]:
    ordered = sorted(entries, key=lambda whom: (_ORDER.index(whom[0]), whom[1]))
    return [f"{scope}{kind}:{name}:{LETTERS[entries[kind, name]]}" for kind, name in ordered]


def _whole(node: Node) -> tuple[Entries, Entries]:
    access, default = _parsed(node.acl)
    return access | {OWNER: node.mode >> 6 & 7, MASK if access else GROUP: node.mode >> 3 & 7, OTHER: node.mode & 7}, default


def _stored(access: Entries, default: Entries, sticky: int) -> Stored:
    in_mode = OWNER, MASK if MASK in access else GROUP, OTHER
    mode = sticky | access[OWNER] << 6 | access[in_mode[1]] << 3 | access[OTHER]
    return mode, (*_texts({whom: bits for whom, bits in access.items() if whom not in in_mode}), *_texts(default, _DEFAULT))


def allows(node: Node, by: Caller, wanted: int) -> bool:
    if by.user == node.owner:
        return node.mode >> 6 & wanted == wanted
    if not node.acl:
        return node.mode >> (3 if node.group in by.groups else 0) & wanted == wanted
    access = _whole(node)[0]
    groups = [bits for (kind, name), bits in access.items() if kind == "group" and (name or node.group) in by.groups]
    matching = [access["user", by.user]] if ("user", by.user) in access else groups
    if not matching:
        return node.mode & wanted == wanted
    return any(bits & access.get(MASK, 7) & wanted == wanted for bits in matching)


def inherited(parent: Folder, mode: int, unmasked: int | None, is_folder: bool) -> Stored:
    """Of what is made in a folder: its defaults, as far as the mode that was asked for allows."""
    default = _parsed(parent.acl)[1] if parent.acl else None
    if not default:
        return mode if is_folder else mode & ~STICKY, ()  # as in HDFS
    mode, access = mode if unmasked is None else unmasked, dict(default)
    for whom, shift in ((OWNER, 6), (MASK if MASK in access else GROUP, 3), (OTHER, 0)):
        access[whom] &= mode >> shift
    return _stored(access, default if is_folder else {}, mode & STICKY)


def edited(node: Node, path: str, edit: AclEdit, texts: tuple[str, ...]) -> Stored:
    """Refusal: that would be no valid list."""
    (access, default), given = _whole(node), _parsed(texts)
    if len(given[0]) + len(given[1]) < len(texts):
        raise _invalid("multiple entries with same scope, type and name.", path)
    if edit is AclEdit.REMOVE_ALL:
        access = {whom: access[whom] for whom in _BASE}
    if edit in (AclEdit.REMOVE_ALL, AclEdit.REMOVE_DEFAULT):
        default = {}
    access = _scope_edited(access, edit, given[0], {}, path)
    if not all(whom in access for whom in _BASE):
        raise _invalid("the user, group and other entries are required.", path)
    default = _scope_edited(default, edit, given[1], {whom: access[whom] for whom in _BASE}, path)
    if default and not isinstance(node, Folder):
        raise _invalid(f"only directories may have a default ACL. Path: {path}", path)
    return _stored(access, default, node.mode & STICKY)


def _scope_edited(old: Entries, edit: AclEdit, given: Entries, base: Entries, path: str) -> Entries:
    """`base`: fills in what is missing. A mask that is not given lets through all that groups and named users are granted."""
    removes = edit is AclEdit.REMOVE
    if not given or (removes and not any(whom in old for whom in given)):
        return old
    if removes:
        entries = {whom: bits for whom, bits in old.items() if whom not in given}
    else:
        entries = given if edit is AclEdit.SET else old | given
    entries = base | entries if entries else {}
    named = [whom for whom in entries if whom[1]]
    if any(kind in ("mask", "other") for kind, _ in named):
        raise _invalid("this entry type must not have a name.", path)
    if removes and named and MASK in given:
        raise _invalid("mask is required and cannot be deleted.", path)
    if MASK not in given and (named or MASK in entries):
        entries[MASK] = entries.get(GROUP, 0)
        for whom in named:
            entries[MASK] |= entries[whom]
    if len(entries) > ACL_ENTRIES_MAX:
        raise _invalid(f"ACL has {len(entries)} entries, which exceeds maximum of {ACL_ENTRIES_MAX}.", path)
    return entries


def _invalid(why: str, path: str) -> Refusal:
    return Refusal(Kind.ACL, f"Invalid ACL: {why} Path: {path}")
