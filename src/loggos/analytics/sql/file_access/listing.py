"""Finds and opens the files that a path, folder or glob pattern in an SQL statement selects.

The rules are those of Loggos's MapReduce jobs: folders are searched at any depth, and *hidden* names, which begin with "_" or
".", are left out. Local disks, `loggos://` (the cluster's file system) and `s3://` are listed by the same code. DuckDB lists any
other URL, for which it needs an extension.

DuckDB takes every path for a pattern, so `for_duckdb` escapes the found paths. A local path that cannot be escaped gets an
*alias*: a `loggos://` URL that begins with COPY_PREFIX, under which `ClusterFiles` serves the local file to DuckDB.
"""

from __future__ import annotations

import glob
import os
import posixpath
import re
import stat
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import IO, TYPE_CHECKING, Any, Final

import duckdb

from loggos.analytics.sql.language.statements import words_of
from loggos.analytics.sql.sources import Sources
from loggos.base.fs_glob import ANY_DEPTH, FileInfo, glob_entries
from loggos.base.tabular.datasets import is_data
from loggos.client.errors import SqlError

if TYPE_CHECKING:
    from loggos.analytics.sql.file_access.files import ClusterFiles
    from loggos.analytics.sql.file_access.s3_files import S3Choice

Sizes = Mapping[str, int | None]  # the size of each file in bytes, by path, or None if it is unknown
Files = Sequence[tuple[str, int | None]]  # paths and sizes. A file is repeated for each pattern that selects it.

COPY_PREFIX: Final = "loggos://(copy)/"  # before the name of a file that is read from a temporary copy, or under an alias
COMPRESSIONS: Final = r"(?:\.(?:gz|zst|bz2|xz|zip|lz4))?"  # a regular expression for an optional suffix of compression
SUFFIXES: Final = {"csv": "csv|tsv", "json": "json|jsonl|ndjson", "parquet": "parquet"}  # a regular expression for each format
_S3_SCHEMES: Final = ("s3://", "s3a://")
_QUERY_STARTS: Final = ("select", "from", "with", "(", "describe", "summarize")
# Matches a URL, and a call of one of DuckDB's readers whose path is anything but one string.
_MAY_HAVE_URL: Final = re.compile(r"""(?i)://|(?:read_\w+|parquet_\w+|query\w*|glob|sniff_csv|_scan)"?\s*\((?!'[^']*'[,)])""")
_KINDS: Final = {stat.S_IFDIR: "directory", stat.S_IFREG: "file"}  # fsspec's names for the types of entries


class Listing:
    """One session's access to files. What it finds is kept until the end of the statement.

    A session that `is_confined` can open only the cluster's files, and neither local ones nor those in S3.
    """

    def __init__(self, database: Any, sources: Sources, warn: Callable[[str], None], *, is_confined: bool) -> None:
        self._database = database
        self._sources = sources
        self._warn = warn
        self._cluster: ClusterFiles | None = None
        self._s3: S3Choice | None = None
        self._copies: dict[str, str] = {}  # local paths by URL
        self._listed: set[str] = set()  # the URLs of the statement's files in the cluster
        self._is_confined = is_confined
        self._found: dict[tuple[str, str], Sizes] = {}  # the results of `find`, by pattern and format
        if is_confined:  # The session is about to lock its settings.
            self.mount()

    def mount(self) -> ClusterFiles:
        """Give DuckDB the file systems for URLs, and return the cluster's. A query on local files starts sooner without them."""
        if self._cluster is None:
            from loggos.analytics.sql.file_access.files import ClusterFiles
            from loggos.analytics.sql.file_access.s3_files import S3Choice

            self._cluster = ClusterFiles(self._sources, self._copies, self._listed, is_writable=not self._is_confined)
            self._database.register_filesystem(self._cluster)
            self._s3 = None if self._is_confined else S3Choice(self._database)
        return self._cluster

    def add_copy(self, path: str, copy: str) -> str:
        """Return a URL under which DuckDB reads the local file `copy` in place of `path`, until the statement ends."""
        self.mount()
        url = COPY_PREFIX + path
        while url in self._copies:
            url = COPY_PREFIX + url
        self._copies[url] = copy
        return url

    def begin_statement(self, statement: str) -> None:
        """Prepare for the URLs that a statement may use, and note whether it changes how `s3://` URLs are read."""
        if _MAY_HAVE_URL.search(statement) or next(iter(words_of(statement)), "") not in _QUERY_STARTS:
            self.mount()
        if self._s3:
            self._s3.note(statement)

    def commit(self) -> None:
        """Complete the uploads of a statement that has succeeded. Raises SqlError."""
        try:
            if self._s3:
                self._s3.files.commit()
        except OSError as error:
            raise SqlError(f"cannot complete an upload: {_reason(error)}") from None

    def end_statement(self) -> None:
        """Forget the statement's files, and abort its remaining uploads."""
        self._found.clear()
        self._listed.clear()
        self._copies.clear()
        if self._s3:
            self._s3.files.listed.clear()
            self._s3.files.discard()

    def find(self, pattern: str, format: str) -> Sizes:
        """Return the files of a format, in the order of their paths. Raises SqlError if a folder cannot be listed."""
        if (pattern, format) not in self._found:
            if "://" in pattern:
                self.mount()
            try:
                self._found[pattern, format] = self._find(pattern, format)
            except OSError as error:
                raise SqlError(f"cannot list {pattern}: {_reason(error)}") from None
            for path in filter(needs_alias, self._found[pattern, format]):
                self.mount()
                self._copies[for_duckdb(path)] = path
        return self._found[pattern, format]

    def found_by_duckdb(self, pattern: str) -> list[str]:
        """Return the files that DuckDB's own glob finds. DuckDB raises an error for paths that the session may not read."""
        return [path for (path,) in self._database.execute("FROM glob(?)", [pattern]).fetchall()]

    def can_open(self, path: str) -> bool:
        """Return whether `open` can read a path. Otherwise only an extension of DuckDB can."""
        return "://" not in path or path.startswith(("loggos://", "file://")) or self._is_in_s3(path)

    def is_listed_file(self, path: str) -> bool:
        """Return whether a path from `find` is a regular file that `open` can read, unlike a pipe. This method is thread-safe."""
        if "://" not in path:
            return os.path.isfile(path)
        return path in self._listed or (self._s3 is not None and path in self._s3.files.listed)

    def open(self, path: str) -> IO[bytes]:
        """Open a file that `find` has returned."""
        file: IO[bytes]
        if path.startswith("loggos://"):
            file = self.mount().open(path)
        elif self._is_confined:
            raise duckdb.PermissionException(path)
        elif self._s3 and path.startswith(_S3_SCHEMES):
            file = self._s3.files.open(path)
        else:
            file = open(path.removeprefix("file://"), "rb")  # noqa: SIM115
        return file

    def _is_in_s3(self, path: str) -> bool:
        """Return whether a path is an S3 URL that Loggos reads itself with s3fs, and does not leave to DuckDB's extension."""
        if self._s3 is None or not path.startswith(_S3_SCHEMES):
            return False
        return path in self._s3.files.listed or self._s3.uses_s3fs()

    def _find(self, pattern: str, format: str) -> Sizes:
        """List a pattern without the cache: in the cluster, in S3, or else on the local disk or through DuckDB."""
        if pattern.startswith("loggos://"):
            fs, path = self.mount().resolve(pattern)
            found = self._search(nullcontext(fs), path, "loggos://", format)
            self._listed.update(found)
        elif self._s3 and self._is_in_s3(pattern):
            scheme, _, path = pattern.partition("://")
            self._check_allowed(pattern)
            found = self._search(self._s3.files.explaining(pattern), path, f"{scheme}://", format)
            self._s3.files.listed.update(found)
        else:
            path = os.path.expanduser(pattern.removeprefix("file://"))
            # Only DuckDB can list other URLs, and resolve a path against the folders in its setting `file_search_path`.
            if not self.can_open(pattern) or self._setting("file_search_path"):
                return dict.fromkeys(self.found_by_duckdb(pattern))
            self._check_allowed(pattern)
            # This glob raises an error if the session has disabled DuckDB's local file system. It gets only the part before the
            # first wildcard, so that the files are not listed twice. If it returns `path` itself, that is a single file.
            if self.found_by_duckdb(_fixed_part(_LocalDisk, path)) == [path]:
                return {path: None}
            found = self._search_locally(path, format)
        return {url: info["size"] if info["type"] == "file" else None for url, info in sorted(found.items())}

    def _setting(self, name: str) -> Any:
        return self._database.execute("SELECT current_setting(?)", [name]).fetchall()[0][0]

    def _check_allowed(self, pattern: str) -> None:
        """Raise DuckDB's own error if the session's settings forbid access to these files."""
        if not self._setting("enable_external_access"):
            self.found_by_duckdb(pattern)

    def _search_locally(self, path: str, format: str) -> dict[str, FileInfo]:
        """Return the local files that `path` selects.

        The search uses the real, absolute path. The results begin as the user has written `path`, because the column `filename`
        shows them.
        """
        fs = _LocalDisk
        given = _fixed_part(fs, path)
        given_prefix = posixpath.join(given, "")
        real = os.path.realpath(given)
        found = self._search(nullcontext(fs), posixpath.join(real, path.removeprefix(given).lstrip("/")), "", format)
        real_prefix = posixpath.join(real, "")
        return {given if name == real else given_prefix + name.removeprefix(real_prefix): info for name, info in found.items()}

    def _search(self, opened: AbstractContextManager[Any], path: str, scheme: str, format: str) -> dict[str, FileInfo]:
        """Return the files that `path` selects in the file system `opened`, by URL. Warn of data files that are left out."""
        hidden: list[str] = []
        with opened as fs:
            fixed = _fixed_part(fs, path)
            levels = list(filter(None, path.removeprefix(fixed).split("/")))
            found = {scheme + info["name"]: info for info in _files_below(fs, fixed, levels, hidden, self._warn)}
        for name in hidden:
            # A name that begins with "._" needs no warning, since macOS keeps another file's attributes there.
            if _has_suffix(name, format) and not name.startswith("._"):
                self._warn(f"{name} below {scheme}{fixed} is left out, because it begins with {name[0]}: name it to read it")
        # `levels` are the path's components from the first wildcard on. Without any, the path names a folder or one file.
        return found if levels else self._without_other_formats(found, format)

    def _without_other_formats(self, found: dict[str, FileInfo], format: str) -> dict[str, FileInfo]:
        """Return a folder's files without those such as README.md, if others have the format's suffix."""
        if not any(_has_suffix(url, format) for url in found):
            return found
        others = [url for url in found if not _has_suffix(url, format) and not _has_no_suffix(url)]
        if others:
            self._warn(f"{len(others):,} file(s) such as {others[0]} are left out for their suffix: end the path with /* for all")
        return {url: found[url] for url in found.keys() - set(others)}


class _LocalDisk:
    """The part of fsspec's interface that `glob_entries` needs, for the local disk. fsspec's own is several times slower."""

    protocol = "file"
    exists = staticmethod(os.path.exists)

    @staticmethod
    def info(path: str) -> FileInfo:
        status = os.stat(path)
        kind = _KINDS.get(stat.S_IFMT(status.st_mode), "other")
        return {"name": path.rstrip("/") or "/", "type": kind, "size": status.st_size, "islink": os.path.islink(path)}

    @staticmethod
    def ls(path: str, detail: bool) -> list[FileInfo]:
        listed = []
        with os.scandir(path) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):  # It was deleted meanwhile.
                    status = entry.stat(follow_symlinks=False)
                    kind = _KINDS.get(stat.S_IFMT(status.st_mode), "other")
                    listed.append({"name": entry.path, "type": kind, "size": status.st_size, "islink": entry.is_symlink()})
        return listed


def for_duckdb(path: str) -> str:
    """Return a path that `find` has returned in the form in which DuckDB does not take it for a pattern."""
    if needs_alias(path):
        return COPY_PREFIX + path
    return path if "://" in path else glob.escape(path)


def as_named_by_duckdb(path: str) -> str:
    """Return the value that a file has in DuckDB's column of file names."""
    return COPY_PREFIX + path if needs_alias(path) else path


def from_duckdb(name: str) -> str:
    """Return the path of a file that DuckDB has named."""
    return name.removeprefix(COPY_PREFIX)


def needs_alias(path: str) -> bool:
    """Return whether a local path begins with a tilde, or has both a wildcard character and a backslash.

    DuckDB takes any leading tilde for the home folder. Escaping makes a path a pattern, in which a backslash means a slash.
    """
    return "://" not in path and (path.startswith("~") or ("\\" in path and glob.has_magic(path)))


def _reason(error: OSError) -> str:
    return f"{error.filename}: {error.strerror}" if error.filename else error.strerror or str(error)


def _fixed_part(fs: Any, path: str) -> str:
    """Return the beginning of a path, up to the first name that is a pattern. A name that exists literally is no pattern."""
    while glob.has_magic(path) and not fs.exists(path):
        path = posixpath.dirname(path)
    return path


def _files_below(fs: Any, fixed: str, levels: list[str], hidden: list[str], warn: Callable[[str], None]) -> Iterator[FileInfo]:
    """Yield the files below the path `fixed` that match `levels`, which has one glob for each level of folders.

    A matching folder yields all its files. The hidden names that are skipped are appended to `hidden`.
    """

    def accept(name: str) -> bool:
        is_accepted = is_data(name, levels, has_partitions=True)
        if not is_accepted:
            hidden.append(name)
        return is_accepted

    try:
        top = fs.info(fixed)
    except (FileNotFoundError, NotADirectoryError):
        return
    found = glob_entries(fs, top, [*levels, ANY_DEPTH], accept, warn=warn)
    yield from (info for info in found if info["type"] != "directory")


def _has_suffix(path: str, format: str) -> bool:
    return re.search(rf"\.(?:{SUFFIXES[format]}){COMPRESSIONS}$", path, re.IGNORECASE) is not None


def _has_no_suffix(path: str) -> bool:
    return re.fullmatch(rf"[^.]*{COMPRESSIONS}", posixpath.basename(path)) is not None
