"""A directory of Loggos's file system as the source or target (a *root*) when `loggos fs mirror` copies S3 objects.

The directory is reached through WebHDFS, so no S3 access key is needed. A *bucket* is a top-level directory with a valid bucket
name. Keys are relative to the root, whose path with a final slash is `top`. `locate` returns a key's bucket and its full key.

Loggos stores an object as a file at the path of its key. Two reserved names cover keys that are not paths. EMPTY stands for an
empty component, as in `a//b`. OBJECT is added to the file's name if a directory is in the way, as for the key `a` beside `a/b`.
"""

from __future__ import annotations

import errno
import json
import posixpath
from collections.abc import Collection, Iterator, Sequence
from functools import cached_property, partial
from typing import Any

from loggos.base.file_modes import FILE_MODE, Permissions, is_too_open
from loggos.base.reserved_names import BUCKET_NAME, EMPTY, OBJECT
from loggos.client.files.atomic_write import AtomicUpload
from loggos.client.files.bulk import read_ahead
from loggos.client.files.connections import RequestBody
from loggos.client.files.copy_modes import allowed_at, create_directory, permissions_of
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.mirror import headers as object_headers
from loggos.client.files.mirror.headers import Headers
from loggos.client.files.mirror.listings import TOP, Listed, Tree, as_keys, is_directory_key, keys_by_path
from loggos.client.files.mirror.roots import Content, ObjectRoot, Pieces


def _plain_path(key: str) -> str:
    """Return the relative path that a key has unless a directory is in its way."""
    return "/".join([name or EMPTY for name in key.removesuffix("/").split("/")]) if key else TOP


class LoggosRoot(ObjectRoot):
    """A directory of a `LoggosFileSystem`. A source may be any directory, also in a snapshot. A target must be in a bucket."""

    fs: LoggosFileSystem
    _serves_crc = True  # until the server has answered with another checksum, which costs it much more

    @cached_property
    def serves_objects(self) -> bool:
        """Whether the server has the operations on objects, which HDFS and Loggos before 0.24.0 lack."""
        if not self.fs.is_loggos:
            return False
        try:
            self.fs.api.get("GETOBJECTHEADERS", self.top.rstrip("/") or "/")
        except (FileNotFoundError, PermissionError):  # The server has understood the operation.
            return True
        except OSError as error:
            if error.errno != errno.EINVAL:  # the error for an unknown operation
                raise
            return False
        return True

    @property
    def is_in_bucket(self) -> bool:
        """Whether S3 serves the files of this directory."""
        bucket, _ = self.locate("")
        return BUCKET_NAME.fullmatch(bucket) is not None

    @property
    def has_modes(self) -> bool:
        """Whether a mirror can set the permissions of its copies here."""
        return True

    def allowed_at(self, name: str, source: Permissions) -> int:
        """Return the permission bits that a copy of `source` may have at the relative path or key `name`."""
        return allowed_at(self.fs.api, posixpath.normpath(self.top + _plain_path(name)), source)

    def create_file(self, name: str, allowed: int) -> Any:
        """Open a file for writing, in place of any earlier one, with at most the `allowed` permission bits."""
        return self.fs.open(self.top + name, "wb", permission=FILE_MODE & allowed)

    def write_verified(self, name: str, content: bytes, allowed: int) -> bool:
        """Write a small file with at most the `allowed` bits. Returns False, and keeps nothing, if it reads back differently."""
        upload = AtomicUpload(self.fs.api, self.top + name, True, {"permission": f"{FILE_MODE & allowed:o}"})
        upload.add(RequestBody(len(content), lambda: [content]))
        if upload.read_back() != content:
            upload.discard()
            return False
        upload.publish()
        return True

    def pieces(self, name: str) -> Iterator[bytes]:
        """Yield the content of a file, from a single request."""
        yield from self.fs.stream(self.top + name)

    def checksum(self, name: str) -> tuple[int, int]:
        """Return the size and the CRC-32C of a file. A node reads it, so that the content need not cross the network."""
        found = self.fs.api.size_and_crc(self.top + name) if self._serves_crc else None
        if found is None:
            self._serves_crc = False
        return found or super().checksum(name)

    def small_contents(self, names: Sequence[str]) -> Iterator[bytes | None]:
        """Yield the content of each small file, or None for one that did not arrive in a batch."""
        return (None if each is None else each.content for each in read_ahead(self.fs.api, [self.top + name for name in names]))

    def create_directory(self, name: str, allowed: int) -> None:
        """Create a directory with at most the `allowed` permission bits, unless it exists. The name "" is the root."""
        create_directory(self.fs.api, posixpath.normpath(self.top + name), allowed)

    def list_tree(self, follow_links: bool) -> Tree:
        """List every file and directory. The root's own entry is read too, because the root may itself be an object."""
        tree = super().list_tree(follow_links)
        tree.entries[TOP] = self.fs.info(self.top)
        return tree

    def list_keys(self) -> dict[str, Listed]:
        """List the keys afresh, without using an earlier listing. A root that does not exist has none."""
        return as_keys(self.list_tree(follow_links=False).entries) if self.exists() else {}

    def open(self, key: str, listed: Listed) -> Content:
        """Open a listed key.

        The listed path is not used, because the file is renamed when a directory of its name appears or goes.
        """
        return self._open(key) if self.serves_objects else super().open(key, listed)

    def _locate_file(self, key: str) -> dict[str, Any]:
        """Return the info dict of a key's plain path, or else of the file that a directory has displaced from there."""
        name = _plain_path(key)
        displaced = f"{name}/{OBJECT}" if is_directory_key(key) else name + OBJECT
        info = self.fs.info(self.top + name)
        # A key that ends in a slash is normally the directory itself. If it has content, that is in the file OBJECT inside.
        if info["type"] == "directory" and (not is_directory_key(key) or self.fs.isfile(self.top + displaced)):
            return self.fs.info(self.top + displaced)
        return info

    def _open(self, key: str) -> Content:
        info = self._locate_file(key)
        stored = self.fs.api.get("GETOBJECTHEADERS", info["name"])
        # The server returns each byte of a header as one Latin-1 character, as HTTP does. This decodes those bytes as UTF-8.
        headers = {name: value.encode("latin-1").decode(errors="surrogateescape") for name, value in stored.items()}
        pieces: Pieces = partial(self.fs.stream, info["name"]) if info["type"] == "file" else tuple  # tuple() yields no content.
        mode = permissions_of(info).mode if info["type"] == "file" else 0
        is_below = info["type"] == "file" and info["name"].startswith(self.top)
        quick_checksum = partial(self.checksum, info["name"].removeprefix(self.top)) if is_below else None
        return Content(info["size"], object_headers.of_object(headers), pieces, mode, quick_checksum)

    def has(self, key: str) -> bool:
        """Return whether a file exists. Raises PermissionError for one that the user's grants hide from listings."""
        if is_directory_key(key) or not {".", ".."}.isdisjoint(key.split("/")):
            return False
        try:
            return self.fs.isfile(self.top + _plain_path(key))
        except OSError as error:
            if error.errno != errno.EINVAL:  # No file can have this name.
                raise
            return False

    def make_buckets(self, keys: Collection[str]) -> None:
        """Create the root's bucket if it is missing."""
        bucket, _ = self.locate("")
        if not self.fs.exists(f"/{bucket}"):
            self.fs.makedirs(f"/{bucket}", exist_ok=True)

    def make_directory(self, key: str) -> None:
        """Create a directory that is not an object."""
        self.fs.makedirs(self.top + _plain_path(key), exist_ok=True)

    def put(self, key: str, size: int, headers: Headers, pieces: Pieces, allowed: int) -> Content:
        """Store an object in one request, which is repeated if its node fails.

        Return the stored object, opened for verification.
        """
        bucket, full_key = self.locate(key)
        stored = {name: value.encode(errors="surrogateescape").decode("latin-1") for name, value in headers.items()}
        body = RequestBody(size, pieces)
        options = {"key": full_key, "objectheaders": json.dumps(stored), "permission": f"{FILE_MODE & allowed:o}"}
        self.fs.api.set("PUTOBJECT", f"/{bucket}", body=body, **options)
        copy = self._open(key)
        # An object keeps the mode of the one that it replaces, and a node of 0.24.0 ignores the parameter.
        if is_too_open(copy.mode, allowed, is_directory=False):
            self.fs.chmod(self._locate_file(key)["name"], copy.mode & allowed)
        return copy

    def delete(self, key: str) -> None:
        """Delete an object."""
        bucket, full_key = self.locate(key)
        self.fs.api.set("DELETEOBJECT", f"/{bucket}", key=full_key)

    def remove_directories(self, kept: Collection[str]) -> None:
        """Remove the empty directories that are not objects, except those whose keys are `kept`."""
        if not self.exists():  # The root has been removed together with its last object.
            return
        entries = self.list_tree(follow_links=False).entries
        for path, key in reversed(keys_by_path(entries).items()):  # children before their parents
            if entries[path]["type"] == "directory" and path != TOP and key not in kept:
                try:
                    self.fs.rm_file(self.top + path)
                except OSError as error:  # A directory stays while it holds the hidden temporary file of a writer.
                    if error.errno not in (errno.ENOENT, errno.ENOTEMPTY):
                        raise
