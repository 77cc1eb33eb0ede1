"""Decides what anyone may read or list in an S3 bucket without signing in.

Public access has four *sources*: the fleet file that deploys an application, the bucket's policy, its ACL, and the ACLs of its
objects. Each source keeps its `Rules` in its own extended attribute of the bucket's directory, so none can undo another's. The
rules under OBJECT_ACLS are only a marker that some object may have a public ACL. Their pattern opens nothing, so the checks skip
it and read the object's own header.

A *pattern* is a key, or a prefix followed by `*`. It is compared with the same decoded key by which the object is found.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

import msgspec

from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace import object_names, paths
from loggos.files.namespace.inodes import Inode
from loggos.files.namespace.tree import InodeTree

ACLS_DISABLED: Final = b"BucketOwnerEnforced"  # a value of stored.OWNERSHIP
_SOURCES: Final = {
    stored.PUBLIC: "fleet file",
    stored.POLICY: "bucket policy",
    stored.BUCKET_ACL: "bucket ACL",
    stored.OBJECT_ACLS: "object ACLs",
}


class Rules(msgspec.Struct, frozen=True, array_like=True):
    """The public access from one source. It names its bucket, so a renamed directory or a restored copy is private."""

    bucket: str
    reads: tuple[str, ...] = ()  # patterns of keys
    lists: tuple[str, ...] = ()  # patterns of a listing's prefix
    document: str = ""  # the policy as its author sent it


class Exposure(NamedTuple):
    """One pattern that is public, for display to users. With the source "object ACLs", it covers only `public-read` objects."""

    pattern: str
    access: str  # "read" or "list"
    source: str


_decode: Final = lru_cache(256)(msgspec.msgpack.Decoder(Rules).decode)


def encode_prefixes(bucket: str, prefixes: Iterable[str]) -> bytes:
    """Return the value of stored.PUBLIC that makes these prefixes readable, or b"" for none."""
    reads = tuple(sorted({f"{prefix}*" for prefix in prefixes}))
    return stored.encode(Rules(bucket, reads)) if reads else b""


def rules_of(bucket: str, directory: Inode) -> dict[str, Rules]:
    """Return the rules that are in effect for the bucket with this name and directory, by extended attribute."""
    ignored = (stored.BUCKET_ACL, stored.OBJECT_ACLS) if stored.xattr(directory, stored.OWNERSHIP) == ACLS_DISABLED else ()
    found = {name: _decode(value) for name, value in directory.xattrs if name in _SOURCES and name not in ignored}
    return {name: rules for name, rules in found.items() if rules.bucket == bucket}


def _matches(patterns: Iterable[str], key: str) -> bool:
    return any(key.startswith(pattern[:-1]) if pattern.endswith("*") else key == pattern for pattern in patterns)


def acl_for(bucket: str, key: str) -> str:
    """Return the stored form of an object's ACL `public-read`: a digest of its bucket and key, so a moved file is private."""
    return hashlib.blake2b(f"{bucket}/{key}".encode(), digest_size=16).hexdigest()


def has_public_acl(rules: dict[str, Rules], key: str, headers: stored.Headers) -> bool:
    """Return whether the ACL among an object's stored headers lets anyone read it under this key."""
    mark = rules.get(stored.OBJECT_ACLS)
    return mark is not None and (stored.ACL_HEADER, acl_for(mark.bucket, key)) in headers


def may_read(rules: dict[str, Rules], key: str, headers: stored.Headers = ()) -> bool:
    """Return whether anyone may read the object with this key and these stored headers."""
    by_pattern = any(_matches(source.reads, key) for name, source in rules.items() if name != stored.OBJECT_ACLS)
    return by_pattern or has_public_acl(rules, key, headers)


def may_list(rules: dict[str, Rules], prefix: str) -> bool:
    """Return whether anyone may list the keys with this prefix."""
    return any(_matches(source.lists, prefix) for source in rules.values())


def is_exposed_by_move(tree: InodeTree, source: str, target: str) -> bool:
    """Return whether moving the path `source` to or into `target` could let anyone read data that was private."""
    names = paths.split(target)
    directory = tree.resolve(names[:1]).node if names else None
    if directory is None:
        return False
    bucket, *below_bucket = names
    reads = [read for name, rules in rules_of(bucket, directory).items() if name != stored.OBJECT_ACLS for read in rules.reads]
    if not below_bucket:
        return bool(reads)
    # A rename within one directory, as in an atomic write, exposes nothing if the old name was public too. That does not hold
    # across directories, because the permissions of the source's directory may have kept the file private.
    if paths.parent(source) == paths.parent(target):
        prefixes = [pattern for pattern in reads if pattern.endswith("*")]
        was_public = all(_matches(prefixes, key) for key in object_names.possible_keys(paths.split(source)[1:]))
        if was_public:
            return False
    for key in object_names.possible_keys(below_bucket):
        # The second test finds a pattern below the target, which matters if a directory is moved.
        if _matches(reads, key) or any(pattern.startswith(f"{key}/") for pattern in reads):
            return True
    return False


def exposures(bucket: str, directory: Inode) -> list[Exposure]:
    """Return all that is public in the bucket with this name and directory."""
    found = set()
    for name, rules in rules_of(bucket, directory).items():
        found |= {Exposure(pattern, "read", _SOURCES[name]) for pattern in rules.reads}
        found |= {Exposure(pattern.removesuffix("*") + "*", "list", _SOURCES[name]) for pattern in rules.lists}
    return sorted(found)
