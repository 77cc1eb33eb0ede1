"""Checks that a mirror's source and target are directories, and that neither contains the other."""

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
    """Return whether one of two directories contains the other, even if they are reached through different URLs or protocols."""
    source_top = source.top.lstrip("/")  # s3://a may be loggos:///a
    target_top = target.top.lstrip("/")
    if not source_top.startswith(target_top) and not target_top.startswith(source_top):
        return False
    if isinstance(source.fs, LoggosFileSystem) and "/.snapshot/" in f"/{source_top[len(target_top) :]}":
        return False  # A snapshot never changes, and its directory does not list it.
    if source.fs == target.fs:
        return True
    if source.is_local or target.is_local:
        return False
    with suppress(OSError):
        if can_write:
            return _sees_writes(source, target)
    with suppress(OSError):  # Without a write, the directory's id and modification time have to decide.
        return bool(source.fs.info(source.top) == target.fs.info(source.top))
    return False


def _sees_writes(source: Root, target: Root) -> bool:
    """Return whether `source` and `target` are one file system, by creating a file in one and looking for it in the other."""
    probe = f"{target.top}.{secrets.token_hex(12)}{TEMPORARY_SUFFIX}"
    target.fs.pipe_file(probe, b"")
    try:
        return bool(source.fs.exists(probe))
    finally:
        with suppress(OSError):  # The mirror's last step removes it otherwise.
            target.fs.rm_file(probe)
