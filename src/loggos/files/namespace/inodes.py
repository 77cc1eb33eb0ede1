"""The replicated records of files and directories, and the leaves (B-tree pages) that hold a directory's entries.

A directory entry is a single bytes object, so that a file takes little more memory than its encoding. It consists of the name, a
zero byte, and in MessagePack either the file itself or the key of a directory. Names are recoded so that entries sort in HDFS's
listing order, which compares signed bytes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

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
    """A directory's inode. Snapshots share it by copy-on-write, so one directory may have several versions.

    `key` identifies this version, while `id` identifies the directory and is the same in all snapshots.
    """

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
    """A sorted page of a directory's entries, like a B-tree leaf. Snapshots share it by copy-on-write.

    `shares` is the number of directory versions that refer to it, minus one.
    """

    key: int
    entries: tuple[bytes, ...]
    shares: int = 0


Inode = File | Directory


class QuotaUsage(msgspec.Struct, frozen=True, gc=False):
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
    """Return what an inode and everything below it count against quotas: files, directories, length and replicated bytes."""
    if node is None:
        return _NOTHING
    if isinstance(node, File):
        return QuotaUsage(1, 0, node.length, node.length * node.replication)
    return QuotaUsage(node.files, node.folders + 1, node.length, node.space)


_BY_SIGN: Final = bytes([0, *range(0x80, 0x100), *range(1, 0x80)])
_TO_ORDER: Final = bytes.maketrans(_BY_SIGN, bytes(range(256)))
_FIXARRAY: Final = 0x9  # the first four bits of a MessagePack array of up to 15 items, such as a File
_encode: Final = msgspec.msgpack.Encoder().encode
decode_value: Final[Callable[[bytes], File | int]] = msgspec.msgpack.Decoder(File | int).decode  # what follows an entry's name


def name_prefix(name: str) -> bytes:
    """Encode a file name as the sort key with which its directory entry begins. Keys sort in HDFS's listing order."""
    return name.encode().translate(_TO_ORDER) + b"\0"


def encode_entry(prefix: bytes, node: Inode) -> bytes:
    """Encode a directory entry: the encoded name `prefix`, followed by the file's inode or a reference to the subdirectory."""
    return prefix + _encode(node if isinstance(node, File) else node.key)


def prefix_of(entry: bytes) -> bytes:
    """Return the encoded name with which a directory entry begins, which is its sort key."""
    return entry[: entry.index(0) + 1]


def name_of(entry: bytes) -> str:
    """Decode the file name from an encoded directory entry."""
    return entry[: entry.index(0)].translate(_BY_SIGN).decode()


def listing_key(entry: bytes) -> bytes:
    """Return the name in a directory entry as S3 sorts it: in UTF-8, and followed by a slash if it is a directory's."""
    end = entry.index(0)
    is_file = entry[end + 1] >> 4 == _FIXARRAY
    return entry[:end].translate(_BY_SIGN) + (b"" if is_file else b"/")


def to_stored_order(text: bytes) -> bytes:
    """Recode the first UTF-8 bytes of a name as directory entries store them."""
    return text.translate(_TO_ORDER)


def from_stored_order(stored: bytes) -> bytes:
    """Recode the first bytes of a directory entry to UTF-8."""
    return stored.translate(_BY_SIGN)


def value_of(entry: bytes) -> File | int:
    """Decode what a directory entry refers to: a file's inode, or the key under which a subdirectory's inode is stored."""
    return decode_value(entry[entry.index(0) + 1 :])
