"""What S3 stores with files and directories: ETags, checksums and headers.

It is kept in extended attributes of the namespace `system`, which no WebHDFS user can read or write, not even the superuser.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from loggos.files.limits import COPY_SOURCES_MAX
from loggos.files.namespace.inodes import Directory, File, Inode, Xattrs

METADATA: Final = "system.s3"  # on an object, a part, or a directory that was put as `name/`
IMPLICIT: Final = "system.s3.implicit"  # on a directory that exists only for the keys below it
CORS: Final = "system.s3.cors"  # on a bucket
CREATED: Final = "system.s3.created"  # on a bucket
UPLOAD: Final = "system.s3.upload"  # on the directory of a multipart upload
PUBLIC: Final = "system.s3.public"  # This and the next four are on a bucket (see objects/public.py).
POLICY: Final = "system.s3.policy"
BUCKET_ACL: Final = "system.s3.acl"
OBJECT_ACLS: Final = "system.s3.object-acls"
OWNERSHIP: Final = "system.s3.ownership"
BUCKET_TAGS: Final = "system.s3.tags"
LIFECYCLE: Final = "system.s3.lifecycle"  # on a bucket
RESTORED: Final = "system.s3.restored"  # on an object: when it came back from a backup, which restarts its age
EXPIRY_SCAN: Final = "system.s3.scan"  # on the root of the uploads
PUBLISHED: Final = "system.s3.published"  # on the root: the names of the buckets with PUBLIC
PUBLIC_EPOCH: Final = "system.s3.public-epoch"  # on the root: the number of applied SetPublicPrefixes
PUBLIC_RULES: Final = (PUBLIC, POLICY, BUCKET_ACL, OBJECT_ACLS)
RESTORABLE: Final = (
    METADATA,
    IMPLICIT,
    CORS,
    CREATED,
    BUCKET_TAGS,
    LIFECYCLE,
    RESTORED,
    POLICY,
    BUCKET_ACL,
    OBJECT_ACLS,
    OWNERSHIP,
)
ACL_HEADER: Final = "x-amz-acl"  # This and the next are stored among an object's headers, but no download repeats them.
TAGS_HEADER: Final = "x-amz-tagging"
EMPTY_MD5: Final = "d41d8cd98f00b204e9800998ecf8427e"

Headers = tuple[tuple[str, str], ...]


class Digests(NamedTuple):
    """The digests that were computed of an upload. `md5` is hexadecimal, and `checksum` is as S3 sends it."""

    md5: str = ""
    algorithm: str = ""
    checksum: str = ""


class Part(NamedTuple):
    """What an object keeps of one part of the multipart upload that created it."""

    number: int
    size: int
    checksum: str


class ObjectMetadata(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """The stored metadata of an object or a part. Without an `etag`, the file's version serves as one."""

    etag: str = ""
    headers: Headers = ()
    algorithm: str = ""
    checksum: str = ""
    copied_from: tuple[str, ...] = ()
    upload: str = ""  # the id of the multipart upload that created the object
    parts: bytes = b""  # a list of Part, encoded separately so that listings need not decode it


encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(ObjectMetadata).decode
_NONE: Final = ObjectMetadata()


def xattr(node: Inode, name: str) -> bytes:
    """Return the value of an extended attribute, or b"" if the inode lacks it."""
    return dict(node.xattrs).get(name, b"")


def with_xattr(node: Inode, name: str, value: bytes) -> Xattrs:
    """Return the inode's extended attributes with `name` set to `value`, or without it if `value` is empty."""
    others = tuple([each for each in node.xattrs if each[0] != name])
    return (*others, (name, value)) if value else others


def metadata_of(node: Inode) -> ObjectMetadata:
    """Return the inode's S3 metadata, which is empty if another protocol created it."""
    stored = xattr(node, METADATA)
    return _decode(stored) if stored else _NONE


def decode_restored(body: bytes) -> Xattrs:
    """Decode the extended attributes that a restore sends. Raises ValueError if they are not ones that S3 stores."""
    xattrs = msgspec.msgpack.decode(body, type=dict[str, bytes])
    if not xattrs.keys() <= set(RESTORABLE) or not all(0 <= int(xattrs.get(name, 0)) < 1 << 63 for name in (CREATED, RESTORED)):
        raise ValueError("an attribute is unknown or invalid")
    if METADATA in xattrs:  # The state machine relies on decoding this.
        parts = _decode(xattrs[METADATA]).parts
        if parts:
            msgspec.msgpack.decode(parts, type=list[Part])
    return tuple(xattrs.items())


def without_digests(file: File) -> Xattrs:
    """Return the extended attributes that a file keeps when its content changes."""
    if not file.xattrs:
        return file.xattrs
    old = metadata_of(file)
    if old is _NONE:
        return file.xattrs
    headers = tuple([each for each in old.headers if each[0] != ACL_HEADER])  # The writer may lack the right to publish.
    return with_xattr(file, METADATA, encode(ObjectMetadata(headers=headers, copied_from=old.copied_from)))


def opaque_etag(*identity: int | str) -> str:
    """Return an ETag that is a hash of `identity`. Its suffix tells clients that it is not the MD5 of the content."""
    return hashlib.blake2b(encode(identity), digest_size=16).hexdigest() + "-1"


def version_of(file: File) -> str:
    """Return an ETag that changes whenever the file's content does, and survives renames and compaction."""
    return opaque_etag(file.id, file.truncations, file.length)


def etag_of(node: Inode) -> str:
    """Return the ETag of a file or a directory marker, without quotes."""
    return metadata_of(node).etag or (version_of(node) if isinstance(node, File) else EMPTY_MD5)


def multipart_etag(part_etags: Sequence[str]) -> str:
    """Return the ETag of an object made of these parts. It equals S3's if the ETag of each part is its MD5."""
    digests = bytes.fromhex("".join([etag.partition("-")[0] for etag in part_etags]))
    return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(part_etags)}"


def copy_sources(sources: Iterable[str]) -> tuple[str, ...]:
    """Return the paths that a copy remembers of those that its bytes came from: the first, and the latest."""
    distinct = tuple(dict.fromkeys(sources))
    return distinct[:1] + distinct[1:][1 - COPY_SOURCES_MAX :]


def implicit_mark(directory: Directory) -> tuple[str, bytes]:
    """Return the extended attribute that lets S3 prune a directory. It stops matching once the permissions are edited."""
    permissions = directory.owner, directory.group, directory.mode, directory.acl
    return IMPLICIT, hashlib.blake2b(encode(permissions), digest_size=8).digest()
