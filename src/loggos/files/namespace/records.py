"""The replicated records of files and directories, and the leaves that hold a directory's entries.

A directory entry is a single bytes object, so that a file takes little more memory than its encoding. It consists of the name, a
zero byte, and in MessagePack either the file itself or the key of a directory. Names are recoded so that entries sort in HDFS's
listing order, which compares signed bytes.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from loggos.base.table import Record

STICKY: Final = 0o1000
SUPERGROUP: Final = "supergroup"
Xattrs = tuple[tuple[str, bytes], ...]


class File(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A file's inode.

    `acl` holds the ACL entries that `mode` does not (see acls.py). `truncations` counts how often the file was truncated: while
    that count and the id are unchanged, the file has only grown.
    """

    id: int
    owner: str
    group: str
    mode: int
    modified_ms: int
    accessed_ms: int
    replication: int
    block_size: int
    length: int = 0
    extents: bytes = b""
    acl: tuple[str, ...] = ()
    xattrs: Xattrs = ()
    truncations: int = 0


class Directory(Record, frozen=True):
    """A directory's inode. `key` identifies this row, while `id` identifies the directory and is the same in all snapshots."""

    key: int
    id: int
    owner: str
    group: str
    mode: int
    modified_ms: int
    accessed_ms: int = 0
    acl: tuple[str, ...] = ()
    xattrs: Xattrs = ()
    name_quota: int | None = None
    space_quota: int | None = None
    leaves: tuple[int, ...] = ()
    bounds: tuple[bytes, ...] = ()  # the lowest name prefix of each leaf except the first
    children: int = 0
    files: int = 0  # This field and the next three are totals over the whole subtree.
    folders: int = 0
    length: int = 0
    space: int = 0
    shares: int = 0  # the number of references to this row, minus one


class Leaf(Record, frozen=True):
    """A sorted run of directory entries. `shares` is the number of directory rows that refer to it, minus one."""

    key: int
    entries: tuple[bytes, ...]
    shares: int = 0


Inode = File | Directory


class QuotaUsage(NamedTuple):
    """What an inode or a subtree counts against quotas. `space` is in bytes and includes all replicas."""

    files: int = 0
    folders: int = 0
    length: int = 0
    space: int = 0

    @property
    def names(self) -> int:
        """The number of inodes, which the name quota limits."""
        return self.files + self.folders


_NOTHING: Final = QuotaUsage()


def usage(node: Inode | None) -> QuotaUsage:
    """Return the usage of an inode and everything below it."""
    if node is None:
        return _NOTHING
    if isinstance(node, File):
        return QuotaUsage(1, 0, node.length, node.length * node.replication)
    return QuotaUsage(node.files, node.folders + 1, node.length, node.space)


_BY_SIGN: Final = bytes([0, *range(0x80, 0x100), *range(1, 0x80)])
_TO_ORDER: Final = bytes.maketrans(_BY_SIGN, bytes(range(256)))
_encode: Final = msgspec.msgpack.Encoder().encode
_DECODER: Final[msgspec.msgpack.Decoder[File | int]] = msgspec.msgpack.Decoder(File | int)


def name_prefix(name: str) -> bytes:
    """Return the bytes with which the directory entry for this name begins."""
    return name.encode().translate(_TO_ORDER) + b"\0"


def encode_entry(prefix: bytes, node: Inode) -> bytes:
    """Return the directory entry for an inode, given its name prefix."""
    return prefix + _encode(node if isinstance(node, File) else node.key)


def prefix_of(entry: bytes) -> bytes:
    """Return the name prefix of a directory entry."""
    return entry[: entry.index(0) + 1]


def name_of(entry: bytes) -> str:
    """Return the name in a directory entry."""
    return entry[: entry.index(0)].translate(_BY_SIGN).decode()


def value_of(entry: bytes) -> File | int:
    """Return the file, or the key of the directory, that an entry holds."""
    return _DECODER.decode(entry[entry.index(0) + 1 :])
