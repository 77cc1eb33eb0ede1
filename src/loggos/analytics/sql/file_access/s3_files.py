"""The fsspec file system through which DuckDB reads and writes `s3://` URLs in an SQL session.

It wraps the library s3fs, which Loggos's MapReduce jobs use too, so both take the same AWS_* settings. `S3Choice` gives way to
DuckDB's own extension httpfs if the user has set that up.

DuckDB closes the files of a failed COPY as if they were whole. An upload is therefore completed only when its statement succeeds.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, Final

import duckdb
import fsspec
from fsspec import AbstractFileSystem
from fsspec.asyn import sync

from loggos.analytics.sql.language.statements import words_of
from loggos.base.extras import are_installed, missing_extra

# By default, s3fs would fetch 50 MiB just to read a header line, or one small column of a Parquet file.
_READ_AHEAD_BYTES: Final = 1 << 20


class S3Files(AbstractFileSystem):  # type: ignore[misc]
    """Passes DuckDB's calls to s3fs, which is imported only when a statement needs it."""

    protocol = ("s3", "s3a")
    cachable = False

    def __init__(self) -> None:
        super().__init__()
        # The attributes of the files that the caller has listed for the running statement, by URL. They save a request per file.
        self.listed: dict[str, dict[str, Any]] = {}
        self._uploads: dict[str, Any] = {}  # the statement's files that await `commit`, by URL

    @cached_property
    def _store(self) -> Any:
        """The s3fs file system. Without any credentials it sends unsigned requests, for public buckets."""
        options = {"use_listings_cache": False, "skip_instance_cache": True}
        store = fsspec.filesystem("s3", **options)
        store.connect()
        if store.anon or store.key or sync(store.loop, store.session.get_credentials):
            return store
        return fsspec.filesystem("s3", anon=True, **options)

    @contextmanager
    def explaining(self, url: str) -> Iterator[Any]:
        """Provide the s3fs file system, and turn its failures into OSErrors that name `url` and what to check."""
        if not are_installed("s3fs"):
            raise OSError(missing_extra("a query on s3://", "backup"))
        from botocore.exceptions import BotoCoreError, ClientError

        try:
            yield self._store
        except FileNotFoundError as error:
            raise FileNotFoundError(errno.ENOENT, f"{url} does not exist ({error}): check the bucket and the key") from None
        except PermissionError as error:
            advice = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY" if self._store.anon else "check the access key's rights"
            raise PermissionError(errno.EACCES, f"access to {url} is denied ({error}): {advice}") from None
        except (BotoCoreError, ClientError) as error:
            raise OSError(f"cannot reach {url} ({error}): check AWS_ENDPOINT_URL and the other AWS_* variables") from None

    def open(self, path: str, mode: str = "rb", **_: Any) -> Any:
        """Open an object. An object that is written becomes visible only at `commit`."""
        with self.explaining(path) as store:
            if mode == "rb":
                return store.open(path, mode, block_size=_READ_AHEAD_BYTES)
            self._uploads[path] = store.open(path, mode, autocommit=False)
            return self._uploads[path]

    def commit(self) -> None:
        """Make the objects that have been written visible."""
        for path, upload in list(self._uploads.items()):
            with self.explaining(path):
                upload.close()
                upload.commit()
            del self._uploads[path]

    def discard(self) -> None:
        """Abort the uploads that were not committed."""
        while self._uploads:
            path, upload = self._uploads.popitem()
            with suppress(OSError), self.explaining(path):  # The statement has failed already, and its own error matters.
                upload.close()
                upload.discard()

    def info(self, path: str, **_: Any) -> Any:
        """Return the attributes of an object or a prefix."""
        with self.explaining(path) as store:
            return self.listed.get(path) or store.info(path)

    def exists(self, path: str, **_: Any) -> bool:
        """Return whether the path exists. fsspec's own method would take any failure for a missing file."""
        return bool(self._type_of(path))

    def isfile(self, path: str) -> bool:
        """Return whether the path is an object."""
        return self._type_of(path) == "file"

    def isdir(self, path: str) -> bool:
        """Return whether the path is a bucket or a prefix."""
        return self._type_of(path) == "directory"

    def _type_of(self, path: str) -> str:
        """Return "file" or "directory", or "" if the path does not exist."""
        try:
            return str(self.info(path)["type"])
        except FileNotFoundError:
            return ""

    def modified(self, path: str) -> Any:
        """Return the time of an object's last change."""
        return self.info(path)["LastModified"]

    def ls(self, path: str, detail: bool = True, **_: Any) -> Any:
        """List the entries below a prefix. A missing prefix counts as empty, because `mkdir` creates nothing."""
        with self.explaining(path) as store, suppress(FileNotFoundError):
            return store.ls(path, detail)
        return []

    def glob(self, path: str, **options: Any) -> Any:
        """Return the paths that match a pattern."""
        with self.explaining(path) as store:
            return [path] if path in self.listed else store.glob(path, **options)

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        """Do nothing, because a prefix exists as soon as it has an object. s3fs would create a mistyped bucket."""

    def rm(self, path: str, recursive: bool = False, **_: Any) -> None:
        """Delete an object, or all those below a prefix."""
        with self.explaining(path) as store:
            store.rm(path, recursive)

    def mv(self, path1: str, path2: str, **_: Any) -> None:
        """Copy an object, and delete the original."""
        # The source may be a pending upload, which must be complete before it can be copied.
        self.commit()
        with self.explaining(path1) as store:
            store.cp_file(path1, path2)
            store.rm_file(path1)


class S3Choice:
    """Registers `files` for a session's `s3://` URLs, unless the user has set up DuckDB's own extension httpfs for them."""

    def __init__(self, database: Any) -> None:
        self.files = S3Files()
        self._database = database
        self._prefers_httpfs = False
        self._is_registered = True
        database.register_filesystem(self.files)

    def note(self, statement: str) -> None:
        """Note whether a statement that is about to run sets up httpfs, and update the choice if it names an `s3://` URL."""
        words = words_of(statement)
        loads = words[:1] == ["load"] and "httpfs" in statement.lower()
        configures = words[:1] == ["set"] and any(word.startswith("s3_") for word in words[1:3])
        self._prefers_httpfs |= loads or configures
        if any(f"{scheme}://" in statement for scheme in S3Files.protocol):
            self.uses_s3fs()

    def uses_s3fs(self) -> bool:
        """Return whether s3fs serves the session's `s3://` URLs. Once httpfs is set up, unregister s3fs from DuckDB for good."""
        if self._is_registered and self._has_httpfs_set_up():
            self._database.unregister_filesystem("s3")
            self._is_registered = False
        return self._is_registered

    def _has_httpfs_set_up(self) -> bool:
        """Return whether httpfs is installed and should be used: the user has configured or loaded it, or s3fs is missing."""
        usable = "FROM duckdb_extensions() WHERE extension_name = 'httpfs' AND (installed OR loaded)"
        try:
            if not self._database.execute(usable).fetchall():
                return False
            has_secret = bool(self._database.execute("FROM duckdb_secrets() WHERE type IN ('s3', 'aws')").fetchall())
        except duckdb.PermissionException:  # The session has no external access, so DuckDB refuses the URL in either case.
            return False
        return has_secret or self._prefers_httpfs or not are_installed("s3fs")
