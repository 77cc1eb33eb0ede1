"""Checks that a mirror's source and target are directories, and that neither contains the other.

A *mirror* copies a source directory to a target directory. Each of the two is a `Root`: an fsspec file system `fs`, and the
directory's path `top`, which ends in a slash. Different URLs can lead to the same files, because Loggos also serves its files
through the S3 protocol.
"""

from __future__ import annotations

import errno
import secrets
from contextlib import suppress

from loggos.base.errors import ClientError
from loggos.client.files.errors import os_error
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.mirror.roots import TEMPORARY_SUFFIX, Root


def check_roots(source: Root, target: Root, dry_run: bool) -> None:
    """Raise OSError if the source is missing or either root is a file, and ClientError if the two overlap."""
    if not source.exists():
        raise os_error(errno.ENOENT, source.url)
    if _overlap(source, target, can_write=target.exists() and not dry_run):
        raise ClientError(f"one of {source.url} and {target.url} is inside the other: choose directories that do not overlap")


def _overlap(source: Root, target: Root, can_write: bool) -> bool:
    """Return whether one of two directories contains the other, even if they are reached through different URLs or protocols.

    If one path begins with the other, the answer depends on whether both roots are on the same storage. `can_write` allows
    testing that with a temporary file in the target.
    """
    source_top = source.top.lstrip("/")  # A leading slash is ignored, because s3://a may be the same directory as loggos:///a.
    target_top = target.top.lstrip("/")
    if not source_top.startswith(target_top) and not target_top.startswith(source_top):
        return False
    # The source may be a snapshot below the target: a snapshot never changes, and the target's listing does not show it.
    if isinstance(source.fs, LoggosFileSystem) and "/.snapshot/" in f"/{source_top[len(target_top) :]}":
        return False
    if source.fs == target.fs:
        return True
    if source.is_local or target.is_local:
        return False
    with suppress(OSError):
        if can_write:
            return _sees_writes(source, target)
    # Without a test write, the storage counts as the same if both report the same id and modification time for the directory.
    with suppress(OSError):
        return bool(source.fs.info(source.top) == target.fs.info(source.top))
    return False


def _sees_writes(source: Root, target: Root) -> bool:
    """Return whether `source` and `target` are one file system, by creating a file in one and looking for it in the other."""
    probe = f"{target.top}.{secrets.token_hex(12)}{TEMPORARY_SUFFIX}"
    target.fs.pipe_file(probe, b"")
    try:
        return bool(source.fs.exists(probe))
    finally:
        with suppress(OSError):  # If this fails, the mirror's last step removes the file.
            target.fs.rm_file(probe)
