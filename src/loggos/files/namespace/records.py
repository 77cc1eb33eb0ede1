"""Files, folders, and the leaves that a folder keeps its entries in.

An entry is one bytes object, so that a file costs little more than its encoding: the name, a zero, and in msgpack the file
itself or a folder's key. Names are recoded so that entries sort as HDFS lists them, by signed bytes.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from loggos.base.table import Record

STICKY: Final = 0o1000
SUPERGROUP: Final = "supergroup"
Xattrs = tuple[tuple[str, bytes], ...]


class File(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """`acl`: what `mode` does not say (acls.py). `cuts`: its truncations; while that and the id stay, it only grows."""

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
    """`key`: of this row. `id`: of the folder, the same in all snapshots."""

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
    bounds: tuple[bytes, ...] = ()  # where each leaf but the first begins
    children: int = 0
    files: int = 0  # this and the next three: of all that lies below
    folders: int = 0
    length: int = 0
    space: int = 0
    shares: int = 0  # how many refer to it beside one


class Leaf(Record, frozen=True):
    key: int
    entries: tuple[bytes, ...]
    shares: int = 0


Inode = File | Directory


class QuotaUsage(NamedTuple):
    """`space`: with all replicas."""

    files: int = 0
    folders: int = 0
    length: int = 0
    space: int = 0

    @property
    def names(self) -> int:
        return self.files + self.folders


_NOTHING: Final = QuotaUsage()


def usage(node: Inode | None) -> QuotaUsage:
    """Itself included."""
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
    """What the entry of this name begins with."""
    return name.encode().translate(_TO_ORDER) + b"\0"


def encode_entry(prefix: bytes, node: Inode) -> bytes:
    return prefix + _encode(node if isinstance(node, File) else node.key)


def prefix_of(entry: bytes) -> bytes:
    return entry[: entry.index(0) + 1]


def name_of(entry: bytes) -> str:
    return entry[: entry.index(0)].translate(_BY_SIGN).decode()


def value_of(entry: bytes) -> File | int:
    return _DECODER.decode(entry[entry.index(0) + 1 :])
