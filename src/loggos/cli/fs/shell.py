"""What all file commands share: the connection, path resolution, glob patterns, and error reports in the style of `hdfs dfs`."""

from __future__ import annotations

import errno
import json
import os
import posixpath
import re
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from glob import has_magic
from itertools import batched
from typing import Final

from loggos.base.errors import ConfigError
from loggos.base.fs_glob import FileInfo, glob_entries
from loggos.base.run_ahead import run_ahead, run_by_level
from loggos.base.sizes import size_in_bytes
from loggos.cli.exit_codes import Situation
from loggos.client.files.atomic_write import is_temporary
from loggos.client.files.errors import os_error, printable
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.listings import Entries, file_info, list_ahead
from loggos.client.files.patterns import as_pattern
from loggos.client.files.webhdfs import FileStatus, WebHdfs
from loggos.client.resolver.listeners import WrongSecretError

PathStatus = tuple[str, FileStatus]
_URL: Final = re.compile(r"(\w+)://([^/]*)(.*)")
_CHOICE: Final = re.compile(r"\{([^{}]*)\}")
_ENTRIES_AHEAD: Final = 1_000  # one page of a listing, whose subdirectories a walk lists in batches


def hadoop_size(size: int, human_readable: bool = True) -> str:
    """Format a number of bytes as Hadoop does: "2.4 M", or exactly if not `human_readable`."""
    power = min(max(size.bit_length() - 1, 0) // 10, 6) if human_readable else 0
    return f"{size / 1024**power:.1f} {' KMGTPE'[power]}" if power else str(size)


def parse_number(text: str) -> int:
    """Parse a whole number with an optional binary suffix k, m, g or t. Raises ConfigError."""
    count = int(text) if text.isdecimal() else size_in_bytes(text, is_hadoop=True)
    if count is None or count % 1:
        raise ConfigError(f"{text!r} is not a whole number: write it as 3, 4096 or 10g")
    return int(count)


def is_directory(status: FileStatus | None) -> bool:
    """Return whether the status is that of a directory. None stands for a missing path."""
    return status is not None and bool(status["type"] == "DIRECTORY")


class _Lister:
    """Lists directories for `glob_entries`, and keeps each entry's status, so that a match needs no request of its own."""

    protocol = LoggosFileSystem.protocol

    def __init__(self, api: WebHdfs) -> None:
        self._api = api

    def ls(self, directory: str, detail: bool) -> list[FileInfo]:
        entries = [(path, status) for path, status in self._api.listing(directory) if not is_temporary(path)]
        return [file_info(path, status) | {"status": status | {"pathSuffix": ""}} for path, status in entries]


class FsShell:
    """The context of one `loggos fs` command: its connection to the file system, and its exit code so far.

    After an error on one path, the command continues with the others and exits with 1.
    """

    def __init__(self, name: str, cluster: str, as_json: bool, profile: str = "") -> None:
        self.name = name
        self.exit_code = 0
        self.as_json = as_json
        self.fs = LoggosFileSystem(cluster, profile=profile)
        self.profile_path = profile
        self.api = self.fs.api

    def path(self, text: str) -> str:
        """Return the absolute path for a path or URL. A relative path starts at the user's home directory."""
        if url := _URL.fullmatch(text):
            if url[1] not in ("loggos", "hdfs") or url[2] not in ("", self.fs.cluster):
                raise ConfigError(f"{text} is not in the cluster at {self.fs.cluster}: use put, get or mirror between the two")
            text = url[3] or "/"
        if not text:
            raise ConfigError("a path is empty: write . for your home")
        return "/" + posixpath.normpath(posixpath.join(f"/user/{self.api.user}", text)).lstrip("/")

    def report_error(self, error: OSError, path: str = "") -> None:
        """Print an error about a path on standard error, and make the command fail.

        Raises CommandError for a wrong secret, because every other path would fail too.
        """
        if isinstance(error, WrongSecretError):
            raise Situation.NOT_ADMITTED.error(address=self.fs.cluster, reason=error.strerror) from None
        self.exit_code = 1
        path = error.filename or path
        reason = os.strerror(errno.EEXIST) if isinstance(error, FileExistsError) else str(error.strerror or error)
        print(printable(f"{self.name}: " + (f"`{path}': " if path else "") + reason), file=sys.stderr)

    @contextmanager
    def reporting_errors(self, path: str) -> Iterator[None]:
        """Report an OSError raised in the block, instead of ending the command."""
        try:
            yield
        except BrokenPipeError:
            raise
        except OSError as error:
            self.report_error(error, path)

    def glob(self, text: str) -> list[PathStatus]:
        """Return the paths that match a pattern, sorted, with their status.

        A name that exists matches only itself, even if it looks like a pattern. A pattern that ends in a slash matches only
        directories.
        """
        if text.endswith("/") and has_magic(text):
            return [(path, status) for path, status in self.glob(text.rstrip("/")) if is_directory(status)]
        path = self.path(text)
        if (status := self.api.look(path)) is not None:
            return [(path, status)]
        if choice := self._first_choice(path):
            texts = [path[: choice.start()] + alternative + path[choice.end() :] for alternative in choice[1].split(",")]
            return sorted({name: status for pattern in texts for name, status in self.glob(pattern)}.items())
        names = (as_pattern(self.fs, path) or path).replace("[^", "[!").split("/")
        fixed = next((place for place, name in enumerate(names) if has_magic(name)), 0)
        top = "/".join(names[:fixed]) or "/"
        status = self.api.look(top) if fixed else None
        if status is None:
            return []
        found = glob_entries(_Lister(self.api), file_info(top, status), names[fixed:], bool, matches_keys=False)
        return sorted({info["name"]: info["status"] for info in found if info["name"] != top}.items())

    def _first_choice(self, path: str) -> re.Match[str] | None:
        """Return the regex match of the first glob alternative `{a,b}` in a path, or None.

        Braces in the name of an existing directory are taken literally, and skipped.
        """
        for choice in _CHOICE.finditer(path):
            end = path.find("/", choice.end())
            if end < 0 or self.api.look(path[:end]) is None:
                return choice
        return None

    def expand(self, texts: list[str], *, deep: bool = False) -> Iterator[PathStatus]:
        """Yield (path, status) for each match of the glob patterns `texts`, and with `deep` for all paths below the matches.

        A pattern without a match is printed as an error. Without patterns, yield the user's home directory, or else the root.
        """
        for text in texts or ["." if self._has_home() else "/"]:
            with self.reporting_errors(text):
                if not (found := self.glob(text)):
                    raise os_error(errno.ENOENT, text if text != "." else self.path(text))
                for path, status in found:
                    yield path, status
                    yield from self.walk(path, deep=True) if deep and is_directory(status) else ()

    def _has_home(self) -> bool:
        try:
            return self.api.look(self.path(".")) is not None
        except PermissionError:  # The user has no grant on it.
            return False

    def walk(self, directory: str, *, deep: bool = False) -> Iterator[PathStatus]:
        """Yield the entries of a directory, with `deep` recursively. A directory that cannot be listed is reported."""
        return self._walk(directory, self.api.listing(directory), deep)

    def _walk(self, directory: str, entries: Entries, deep: bool) -> Iterator[PathStatus]:
        with self.reporting_errors(directory):
            if not deep:
                yield from entries
                return
            for page in batched(entries, _ENTRIES_AHEAD, strict=False):
                listings = list_ahead(self.api, [path for path, status in page if is_directory(status)])
                for path, status in page:
                    yield path, status
                    if is_directory(status):
                        yield from self._walk(*next(listings), deep)

    def for_each(self, texts: list[str], do: Callable[[str, FileStatus], object]) -> None:
        """Call `do(path, status)` for each match of the glob patterns `texts`. An OSError is printed, and the loop continues."""
        for path, status in self.expand(texts):
            with self.reporting_errors(path):
                do(path, status)

    def gather[R](self, found: Iterable[PathStatus], request: Callable[[str], R]) -> Iterator[tuple[str, FileStatus, R]]:
        """Call `request` for several paths at a time, and yield each with its result, in order. An OSError is printed."""
        for (path, status), wait in run_ahead(lambda each: request(each[0]), found):
            with self.reporting_errors(path):
                yield path, status, wait()

    def change_each(self, texts: list[str], change: Callable[[str, FileStatus], str | None], *, deep: bool = False) -> None:
        """Like `for_each`, for several matches at a time, and with `deep` for all paths below them. A result is printed.

        A directory is changed before it is listed, because the change may give the right to do so.
        """
        for text in texts:
            directories = self.change_paths(self.expand([text]), change)
            while deep and directories:
                level = (entry for listing in list_ahead(self.api, directories) for entry in self._walk(*listing, deep=False))
                directories = self.change_paths(level, change)

    def change_paths(self, found: Iterable[PathStatus], change: Callable[[str, FileStatus], str | None]) -> list[str]:
        """Change distinct paths, several at a time, and return the directories among them."""
        directories = []
        for (path, status), wait in run_by_level(lambda each: change(*each), found, lambda each: each[0]):
            with self.reporting_errors(path):
                if line := wait():
                    print(line)
            if is_directory(status):
                directories.append(path)
        return directories

    def emit(self, text: str, value: object = None) -> None:
        """Print `text`, or with --json print `value` on one line. Text without a value is left out of JSON output."""
        if not self.as_json or value is not None:
            print(json.dumps(value) if self.as_json else text)
