"""Restores a file or directory: it is assembled in a private directory beside its target, and then renamed."""

from __future__ import annotations

import base64
import posixpath
import secrets
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.backups.messages import BackupError
from loggos.backups.partial_restore.source import BackupReader, staging_prefix, target_exists
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.run_ahead import change_all
from loggos.client.files.connections import RequestBody
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.files.blocks import extents
from loggos.files.errors import FilesError
from loggos.files.ids import ROOT
from loggos.files.namespace import acls, object_metadata, paths
from loggos.files.namespace.inodes import Directory, File, Inode
from loggos.files.objects import public
from loggos.files.state_machine import FilesStateMachine
from loggos.files.store import block_format

SMALL_FILE_BYTES: Final = 1 << 20
SMALL_FILE_THREADS: Final = 8  # each small file waits for several commits, which concurrent files share
_READ_BYTES: Final = 1 << 20


class RestoredFiles(NamedTuple):
    """The number of restored files, and their total length."""

    files: int
    bytes: int


class BackedUpFiles:
    """The file system in a backup."""

    def __init__(self, backup: BackupReader) -> None:
        self.backup = backup
        self.machine = backup.load(FilesStateMachine())
        self._pieces = {block.id: block.pieces for block in backup.manifest.blocks}

    def inode(self, path: str) -> Inode:
        """Return the file or directory at a path. Raises BackupError if there is none."""
        tree = self.machine.tree
        node = tree.resolve(paths.split(path)).node if ROOT in tree.directories else None
        if node is None:
            raise self.backup.missing(f"path {path}")
        return node

    def walk(self, top: Inode, path: str) -> Iterator[tuple[str, Inode]]:
        """Yield `top` and all below it, parents first, with the paths that they have if `top` is at `path`."""
        pending = [(path, top)]
        while pending:
            path, node = pending.pop()
            yield path, node
            if isinstance(node, Directory):
                pending += [(f"{path}/{name}", child) for name, child in self.machine.tree.page(node, "", node.children)]

    def read(self, file: File, skipped_bytes: int = 0) -> Iterator[bytes]:
        """Yield the verified contents of a file, without its first `skipped_bytes`."""
        for block, offset, length in extents.unpack(file.extents):
            for start in range(offset + skipped_bytes, offset + length, _READ_BYTES):
                yield self._read_block(block, start, min(start + _READ_BYTES, offset + length))
            skipped_bytes = max(skipped_bytes - length, 0)

    def _read_block(self, block: int, start: int, end: int) -> bytes:
        chunk_bytes = self.machine.blocks.all[block].piece
        first, skipped = divmod(start, chunk_bytes - block_format.SUM_BYTES)
        last = block_format.count(end, chunk_bytes)
        stored = b"".join(self._read_stored(block, first * chunk_bytes, last * chunk_bytes))
        intact = [each for each in block_format.verify(block, chunk_bytes, first, last - first, stored) if each is not None]
        if len(intact) != last - first:
            raise self.backup.damaged(f"block {block} fails its checksum")
        return b"".join(intact)[skipped : skipped + end - start]

    def _read_stored(self, block: int, start: int, end: int) -> Iterator[bytes]:
        at = 0
        for piece in self._pieces.get(block, ()):
            if at < end and start < at + piece.size:
                yield self.backup.read(piece)[max(start - at, 0) : end - at]
            at += piece.size


def restore_path(backup: BackupReader, fs: LoggosFileSystem, path: str, target: str, *, republish: bool = False) -> RestoredFiles:
    """Create `target` from the backup's file or directory `path`. Raises BackupError, and OSError if the cluster refuses.

    Without `republish`, raises ConfigError if the backup's policy or ACLs would make anything public.
    """
    path = _checked(path, "--path")
    target = _checked(target, "--as")
    source = BackedUpFiles(backup)
    top = source.inode(path)
    cause = _public_access(source, top, path) if target == path else ""
    if cause and not republish:
        raise ConfigError(
            f"nothing was restored, because {cause} in the backup would let anyone read or list objects in {path}, even if you "
            "have removed that access since: add --republish to allow that, or name another path with --as for a private copy"
        )
    with staged(fs, target, posixpath.basename(target)) as staging:
        entries = list(source.walk(top, staging))
        directories = {each: node for each, node in entries if isinstance(node, Directory)}
        by_depth = sorted(directories, key=lambda each: each.count("/"))
        change_all(partial(fs.api.set, "MKDIRS"), by_depth, str)
        restored = copy_files(source, fs, [(each, node) for each, node in entries if isinstance(node, File)])
        change_all(lambda each: set_attributes(fs, each, directories[each]), reversed(by_depth), str)
    if target == path:  # Public rules belong to a bucket's name, and the rename would have removed them.
        _set_s3_metadata(fs, target, [each for each in top.xattrs if each[0] in object_metadata.PUBLIC_RULES])
    return restored


def _public_access(source: BackedUpFiles, top: Inode, path: str) -> str:
    """Return the setting by which restoring `top` to its own `path` would make something public, or ""."""
    if path == "/":
        return ""
    bucket, *below = paths.split(path)
    rules = public.rules_of(bucket, source.inode(f"/{bucket}"))
    for name, setting in ((object_metadata.POLICY, "the bucket's policy"), (object_metadata.BUCKET_ACL, "the bucket's ACL")):
        if not below and name in rules:
            return setting
    if object_metadata.OBJECT_ACLS in rules:
        for each, node in source.walk(top, path):
            if object_metadata.ACL_HEADER in dict(object_metadata.metadata_of(node).headers):
                return f"the ACL of {each}"
    return ""


def _checked(path: str, option: str) -> str:
    try:
        return paths.validate(paths.collapse_slashes(path))
    except FilesError:
        raise ConfigError(f"{option} {path!r} is not a valid absolute path: write for example /data/reports") from None


@contextmanager
def staged(fs: LoggosFileSystem, target: str, key: str) -> Iterator[str]:
    """Yield a hidden path, and rename it to `target` if the block succeeds. Earlier runs with this `key` are cleaned up."""
    parent = posixpath.dirname(target)
    prefix = posixpath.join(parent, f".{staging_prefix(key)}")
    if fs.isdir(parent):
        for earlier in [path for path, _ in fs.api.listing(parent) if path.startswith(prefix)]:
            fs.api.delete(earlier, True)
    if fs.exists(target):
        raise target_exists(target)
    fs.makedirs(parent, exist_ok=True)
    private = prefix + secrets.token_hex(4)
    try:
        fs.api.set("MKDIRS", private, permission="700")
        fs.api.set("REMOVEDEFAULTACL", private)  # the files must not inherit one that the originals lacked
        file_id = fs.api.status(private)["fileId"]
        yield f"{private}/data"
        if (fs.api.look(private) or {}).get("fileId") != file_id:  # a later write creates it again, without the earlier files
            raise BackupError(f"{private} was deleted, probably by another restore to the same name: run one at a time")
        try:
            fs.api.rename(f"{private}/data", target)
        except FileExistsError:
            raise target_exists(target) from None
    finally:
        with suppress(OSError, LoggosError):  # the next run deletes it
            fs.api.delete(private, True)


def copy_files(source: BackedUpFiles, fs: LoggosFileSystem, files: list[tuple[str, File]]) -> RestoredFiles:
    """Write each file to its path. They go in the order of their blocks, so that a shared piece is fetched once."""
    source.backup.total_bytes = sum(file.length for _, file in files)

    def contents(file: File) -> Iterator[bytes]:
        for data in source.read(file):
            yield data
            source.backup.advance(len(data))

    pending: deque[Future[None]] = deque()
    with ThreadPoolExecutor(SMALL_FILE_THREADS) as pool:
        for path, file in sorted(files, key=lambda each: each[1].extents):
            if file.length > SMALL_FILE_BYTES:
                write_file(fs, path, file, contents(file))
                continue
            pending.append(pool.submit(write_file, fs, path, file, list(contents(file))))
            if len(pending) > SMALL_FILE_THREADS:
                pending.popleft().result()
        for future in pending:
            future.result()
    return RestoredFiles(len(files), source.backup.total_bytes)


def write_file(fs: LoggosFileSystem, path: str, original: File, contents: Iterable[bytes]) -> None:
    """Create a file with these contents, and the attributes of `original`."""
    with fs.open(path, "xb", replication=original.replication, blocksize=original.block_size) as output:
        for data in contents:
            output.write(data)
    set_attributes(fs, path, original)


def write_edited_file(fs: LoggosFileSystem, path: str, original: File, content: bytes) -> None:
    """Create a file with the attributes of `original`, except for the ETag and checksum, which do not match `content`."""
    write_file(fs, path, replace(original, xattrs=object_metadata.without_digests(original)), [content])


def _set_s3_metadata(fs: LoggosFileSystem, path: str, xattrs: Iterable[tuple[str, bytes]], *, is_file: bool = False) -> None:
    restorable = {name: value for name, value in xattrs if name in object_metadata.RESTORABLE}
    if restorable or is_file:  # The request also restarts a file's age, so that no lifecycle rule deletes it again at once.
        encoded = object_metadata.encode(restorable)
        fs.api.set("RESTORES3METADATA", path, body=RequestBody(len(encoded), lambda: [encoded]), data=True)


def set_attributes(fs: LoggosFileSystem, path: str, original: Inode) -> None:
    """Give a path the S3 metadata, extended attributes, times, quotas, permissions and owner of `original`."""
    private = [each for each in original.xattrs if each[0] not in object_metadata.PUBLIC_RULES]
    _set_s3_metadata(fs, path, private, is_file=isinstance(original, File))
    for name, value in [each for each in original.xattrs if not each[0].startswith(object_metadata.METADATA)]:
        fs.api.set("SETXATTR", path, **{"xattr.name": name, "xattr.value": f"0s{base64.urlsafe_b64encode(value).decode()}"})
    fs.api.set("SETTIMES", path, modificationtime=original.modified_ms, accesstime=original.accessed_ms)
    if isinstance(original, Directory) and (original.name_quota, original.space_quota) != (None, None):
        fs.api.set("SETQUOTA", path, namespacequota=original.name_quota, storagespacequota=original.space_quota)
    if original.acl:
        fs.api.set("SETACL", path, aclspec=acls.specification(original))
    fs.chmod(path, original.mode)
    fs.chown(path, original.owner, original.group)
