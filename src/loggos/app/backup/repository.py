"""The folder or fsspec URL that holds the backups of one cluster.

    backups/NAME.json      the manifest of one backup
    objects/AB/SHA256      a piece of data, which any number of backups may share; AB are the first two digits of its name
    locks/KIND-TIME-ID     exists while a backup or a prune runs; it is empty, so that a prune works on a full disk

A backup relies on objects that no manifest lists yet, so backups and prunes exclude each other. Each writes its own lock before
it looks for those of the other kind. That needs no atomic operation, only a store whose listings show completed writes. An
abandoned lock is deleted, never just ignored. So a holder whose files still exist has been alone. A clock that is far ahead takes
a live lock for abandoned, so a prune checks its lock before each deletion. Only a deletion that is under way can still do harm.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Literal
from urllib.parse import unquote

from fsspec.core import url_to_fs
from fsspec.implementations.local import LocalFileSystem

from loggos.app.backup.manifest import Manifest, Piece, decode_manifest, encode_manifest
from loggos.app.backup.messages import BackupError
from loggos.base.errors import ConfigError
from loggos.security.private_files import write_private

LOCK_REFRESH_S: Final = 60
LOCK_STALE_S: Final = 20 * 60  # others delete a lock that has not been refreshed for this long
_LOCK: Final = re.compile(r"(backup|prune)-([0-9]+)-[0-9a-f]{16}")
_MANIFEST: Final = re.compile(r"(\d{8}T\d{6}\.\d{3}Z-[0-9a-f]{8})\.json")
_OBJECT: Final = re.compile(r"objects/([0-9a-f]{2})/\1[0-9a-f]{62}")
_UNFINISHED_OBJECT: Final = re.compile(r"objects/([0-9a-f]{2})/\.\1[0-9a-f]{62}\.\w+")  # left by an interrupted local write
_PASSWORD: Final = re.compile(r"://[^/:\[]*:(.+)@", re.DOTALL)
_BUCKET_PROTOCOLS: Final = frozenset({"s3", "gs", "gcs", "abfs", "az", "oss"})

LockKind = Literal["backup", "prune"]


def without_credentials(url: str) -> str:
    """Return the URL without its user, password and query, so that it can be logged."""
    return re.sub(r"://[^/]*@", "://", url).partition("?")[0]


def _check_url(url: str, password: str) -> None:
    """Raise ConfigError if fsspec would mistake a URL for a folder, or a part of its `password` for a host or a path."""
    if not url:
        raise ConfigError("the URL of the backup is empty: name a folder, or a URL such as s3://bucket/loggos")
    if re.search(r"[/?#]|::", password):
        raise ConfigError(
            "the URL of the backup seems to have a password with / ? # or :: in it, which a URL cannot hold: put the password "
            "in the environment, such as AWS_SECRET_ACCESS_KEY or FSSPEC_SFTP_PASSWORD"
        )
    if re.match(r"(?!file:)[^/:]+:(?!//|:)", url):
        raise ConfigError("the URL of the backup lacks // after its first colon: write s3://bucket/path, or ./NAME for a folder")


class Repository:
    """Reads and writes the files of a backup repository. Its methods raise BackupError if the store fails.

    `location` is its URL without credentials. `clock` returns the time in seconds since 1970.
    """

    def __init__(self, url: str, clock: Callable[[], float] = time.time) -> None:
        self._password = found[1] if (found := _PASSWORD.search(url)) else ""
        _check_url(url, self._password)
        try:
            self._fs, root = url_to_fs(url)
        except Exception as error:
            raise ConfigError(f"cannot use {without_credentials(url)}: {self._reason(error)}") from None
        self._root: str = root.rstrip("/")
        self._is_local = isinstance(self._fs, LocalFileSystem)
        protocols = [self._fs.protocol] if isinstance(self._fs.protocol, str) else self._fs.protocol
        # An object store needs no directories, and `makedirs` would create a mistyped bucket, without any encryption or policy.
        self._has_directories = _BUCKET_PROTOCOLS.isdisjoint(protocols)
        self._directories: set[str] = set()  # those that are known to exist
        self.location = self._root if self._is_local else without_credentials(url).rstrip("/")
        self.clock = clock

    # --- manifests --------------------------------------------------------------------------------------------------------------

    def names(self) -> list[str]:
        """Return the names of the backups, the oldest first."""
        return sorted(match[1] for file in self.entries("backups") if (match := _MANIFEST.fullmatch(file)))

    def existing_names(self) -> list[str]:
        """Return the names of the backups, the oldest first. Raises BackupError if there is none."""
        names = self.names()
        if not names:
            raise BackupError(f"there is no complete backup in {self.location}: check the URL")
        return names

    def manifest(self, name: str = "") -> Manifest:
        """Return the manifest of the named backup, or of the newest one. Raises BackupError if it is missing or damaged."""
        names = self.existing_names()
        name = name or names[-1]
        data = self.read(f"backups/{name}.json") if name in names else None
        if data is None:
            raise BackupError(f"backup {name} does not exist. List what exists with `loggos backup ls {self.location}`")
        return decode_manifest(data, name)

    def write_manifest(self, manifest: Manifest) -> None:
        """Write the manifest that completes a backup."""
        self.write(f"backups/{manifest.name}.json", encode_manifest(manifest))

    # --- objects ----------------------------------------------------------------------------------------------------------------

    def object_sizes(self) -> dict[str, int]:
        """Return the size in bytes of every data file in the backup repository, keyed by the SHA-256 that names it."""
        return {_base_name(path): size for path, size in self._object_files().items() if _OBJECT.fullmatch(path)}

    def unfinished_objects(self) -> list[str]:
        """Return the paths of the temporary files that interrupted backups have left."""
        return [path for path in self._object_files() if _UNFINISHED_OBJECT.fullmatch(path)]

    def _object_files(self) -> dict[str, int]:
        """Return the size of each data file of the backup repository, by its path. An unreadable directory counts as empty.

        That is safe: a backup then stores that data again, and a prune stops because the backups that it should keep lack it.
        """
        with self._explained("list", "objects"), suppress(FileNotFoundError):
            self._fs.invalidate_cache()
            found = self._fs.find(f"{self._root}/objects", detail=True)
            root = self._root.lstrip("/")  # some stores list paths without their leading slash
            return {path.lstrip("/").removeprefix(root).lstrip("/"): int(info["size"]) for path, info in found.items()}
        return {}

    def read_piece(self, piece: Piece) -> bytes:
        """Return the backup data that is stored under the SHA-256 in `piece`. Raises BackupError if it is missing or corrupt."""
        path = object_path(piece.sha256)
        data = self.read(path)
        if data is None:
            raise BackupError(f"{path} is missing")
        if len(data) != piece.size or hashlib.sha256(data).hexdigest() != piece.sha256:
            raise BackupError(f"{path} fails its checksum")
        return data

    # --- files, by their paths within the repository ----------------------------------------------------------------------------

    def entries(self, directory: str) -> list[str]:
        """Return the names in a directory, or an empty list if it does not exist."""
        with self._explained("list", directory), suppress(FileNotFoundError):
            self._fs.invalidate_cache()
            return [_base_name(path) for path in self._fs.ls(f"{self._root}/{directory}", detail=False)]
        return []

    def read(self, path: str) -> bytes | None:
        """Return the contents of a file, or None if it does not exist."""
        with self._explained("read", path), suppress(FileNotFoundError):
            return bytes(self._fs.cat_file(f"{self._root}/{path}"))
        return None

    def write(self, path: str, data: bytes) -> None:
        """Create or replace a file. In a local folder that is atomic and durable, and only the owner can read the file."""
        with self._explained("write", path):
            self._make_directory(path.rpartition("/")[0])
            if self._is_local:
                write_private(Path(f"{self._root}/{path}"), data)
            else:
                self._fs.pipe_file(f"{self._root}/{path}", data)

    def _make_directory(self, directory: str) -> None:
        if directory in self._directories or not self._has_directories:
            return
        self._fs.makedirs(f"{self._root}/{directory}", exist_ok=True)
        if self._is_local:
            for parent in Path(directory).parents:
                _sync_directory(Path(self._root, parent))
        self._directories.add(directory)

    def remove(self, path: str) -> None:
        """Delete a file, if it exists."""
        with self._explained("delete", path), suppress(FileNotFoundError):
            self._fs.rm_file(f"{self._root}/{path}")

    @contextmanager
    def _explained(self, action: str, path: str) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            raise BackupError(f"cannot {action} {path} in {self.location}: {self._reason(error)}") from None

    def _reason(self, error: Exception) -> str:
        """Return an error of a store as one line without credentials. Each fsspec package raises its own kinds of errors."""
        text = str(getattr(error, "strerror", None) or error) or type(error).__name__
        for password in (self._password, unquote(self._password)) if self._password else ():
            text = text.replace(password, "***")
        return re.sub(r"(?<=://)[^/\s]*@|\?\S+", "", " ".join(text.split()))


class RepositoryLock:
    """A lock file in a backup repository, which keeps a backup and a prune (deletion of old backups) from running together.

    Use it in `with`, and call `refresh` often, because others delete a lock that is not refreshed.
    """

    def __init__(self, repository: Repository, kind: LockKind) -> None:
        self._repository = repository
        self._kind = kind
        self._other = "prune" if kind == "backup" else "backup"
        self._id = secrets.token_hex(8)
        self._names: list[str] = []  # of this lock's files, the oldest first
        self._written_s = 0

    def __enter__(self) -> RepositoryLock:
        self._write()
        try:
            self._check_others()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *error: object) -> None:
        with suppress(BackupError):  # the lock becomes stale by itself
            for name in self._names:
                self._repository.remove(f"locks/{name}")

    def _others(self) -> dict[str, int]:
        """Return the names of the lock files of the other kind, each with the time at which it was written."""
        matches = map(_LOCK.fullmatch, self._repository.entries("locks"))
        return {match[0]: int(match[2]) for match in matches if match and match[1] == self._other}

    def _check_others(self) -> None:
        repository = self._repository
        others = self._others()
        if others and repository.clock() - max(others.values()) > LOCK_STALE_S:
            for name in others:
                repository.remove(f"locks/{name}")
            others = self._others()  # a holder may have refreshed its lock, and checked it, just before the deletion
        if others:
            raise BackupError(
                f"a {self._other} is running in {repository.location}: try again when it has ended. If it was killed, wait for "
                f"{LOCK_STALE_S // 60} minutes, or delete locks/{self._other}-* there"
            )

    def _write(self) -> None:
        now_s = int(self._repository.clock())
        name = f"{self._kind}-{now_s}-{self._id}"
        self._repository.write(f"locks/{name}", b"")
        self._names.append(name)
        self._written_s = now_s

    def check(self) -> None:
        """Raise BackupError if the lock has been deleted, because a backup and a prune may then have run together."""
        if not set(self._names).issubset(self._repository.entries("locks")):
            raise BackupError(
                f"the lock of this {self._kind} was deleted, by hand or by a {self._other} that took it for abandoned: "
                f"check the clocks of both machines, and run the {self._kind} again"
            )

    def refresh(self) -> None:
        """Renew the lock if it is older than LOCK_REFRESH_S, so that others do not consider it abandoned. Raises like `check`."""
        if abs(self._repository.clock() - self._written_s) > LOCK_REFRESH_S:
            self._write()
            self.check()
            if len(self._names) > 2:  # a listing that runs during a replacement could miss both the old and the new file
                self._repository.remove(f"locks/{self._names.pop(0)}")


def object_path(sha256: str) -> str:
    """Return the path within a repository of the object with this SHA-256."""
    return f"objects/{sha256[:2]}/{sha256}"


def _base_name(path: str) -> str:
    return path.rpartition("/")[2]


def _sync_directory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
