"""Lists the files of a volume with the state by which a later change is recognised.

A SQLite database is recognised by its header, whatever its name. Its journal and WAL count as part of its state, and are not
listed as files of their own.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

VANISHED: Final = (FileNotFoundError, IsADirectoryError, NotADirectoryError)
JOURNALS: Final = ("-wal", "-journal")  # the suffixes of the files that a SQLite database needs after a crash
SETTLE_NS: Final = 250_000_000  # A second change within one tick of the file system's clock leaves a file's times as they are.
_SQLITE_HEADER: Final = b"SQLite format 3\0"


class FileState(NamedTuple):
    """What `lstat` says of a file, link or directory. A directory has no size or `changed_ns`, as its entries are listed."""

    inode: int
    mode: int
    uid: int
    gid: int
    size: int = 0
    changed_ns: int = 0  # its ctime, which a program cannot set back
    is_database: bool = False
    has_journal: bool = False

    @property
    def is_settled(self) -> bool:
        """Whether any further change will show in its state."""
        return abs(time.time_ns() - self.changed_ns) > SETTLE_NS

    def extends(self, earlier: FileState) -> bool:
        """Return whether it may be a log that has grown. One that was empty may as well have been rewritten in place."""
        is_same_file = stat.S_ISREG(self.mode) and (self.inode, self.mode) == (earlier.inode, earlier.mode)
        return is_same_file and self.size > earlier.size > 0


def open_file(path: Path) -> IO[bytes]:
    """Open a file for reading. Raises one of VANISHED if something else has taken its place."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    except OSError:
        if path.is_symlink() or path.is_socket():
            raise FileNotFoundError(path) from None
        raise
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise FileNotFoundError(path)
    return open(descriptor, "rb")


class Scanner:
    """Scans the directory `top`, or only some `paths` in it. Sockets, pipes and devices are left out."""

    def __init__(self, top: Path, paths: Sequence[str] = ()) -> None:
        self.top = top
        self._paths = paths
        self._plain: dict[int, int] = {}  # the `changed_ns` at which an inode was not a database
        # Closing a file drops all POSIX locks that this process has on it, so a known database is never opened again here.
        self._databases: set[tuple[str, int]] = set()

    def scan(self) -> dict[str, FileState]:
        """Return the state of each entry by its name, parents first. Raises ValueError if one of `paths` is missing."""
        states = {}
        for name, status in self._selected():
            state = FileState(status.st_ino, status.st_mode, status.st_uid, status.st_gid)
            if stat.S_ISDIR(status.st_mode):
                states[name] = state
            elif stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode):
                states[name] = FileState(*state[:4], status.st_size, status.st_ctime_ns)
        for name in [name for name, state in states.items() if self._is_database(name, state)]:
            if name in states:
                states[name] = self._with_journals(name, states[name])
            for suffix in (*JOURNALS, "-shm"):
                if name + suffix in states and stat.S_ISREG(states[name + suffix].mode):
                    del states[name + suffix]
        return states

    def _is_database(self, name: str, state: FileState) -> bool:
        if not stat.S_ISREG(state.mode) or not state.size or self._plain.get(state.inode) == state.changed_ns:
            return False
        if (name, state.inode) not in self._databases:
            with suppress(*VANISHED), open_file(self.top / name) as file:
                if os.pread(file.fileno(), len(_SQLITE_HEADER), 0) == _SQLITE_HEADER:
                    self._databases.add((name, state.inode))
                elif state.is_settled:
                    self._plain[state.inode] = state.changed_ns
        return (name, state.inode) in self._databases

    def _with_journals(self, name: str, state: FileState) -> FileState:
        state = state._replace(is_database=True)
        for suffix in JOURNALS:
            with suppress(*VANISHED):
                status = os.lstat(self.top / (name + suffix))
                if status.st_size:  # Its ctime also changes when root merely opens the database.
                    state = state._replace(has_journal=True, changed_ns=max(state.changed_ns, status.st_mtime_ns))
        return state

    def _selected(self) -> Iterator[tuple[str, os.stat_result]]:
        """Yield the named paths, with the directories above them and everything below them."""
        top = self.top
        for name in self._paths or ["."]:
            path = top / name
            if not path.exists() or not path.is_relative_to(top) or path.resolve() != top.resolve() / name:
                raise ValueError(f"{name!r} of backup_paths is not a file or directory in the volume: have the command write it")
            for each in (*reversed(Path(name).parents), Path(name)):
                yield str(each), (top / each).lstat()
            yield from self._below(str(Path(name)))

    def _below(self, first: str) -> Iterator[tuple[str, os.stat_result]]:
        directories = [first]
        while directories:
            directory = directories.pop()
            prefix = "" if directory == "." else f"{directory}/"
            with suppress(*VANISHED), os.scandir(self.top / directory) as entries:
                for entry in entries:
                    try:
                        status = entry.stat(follow_symlinks=False)
                    except FileNotFoundError:
                        continue
                    yield prefix + entry.name, status
                    if stat.S_ISDIR(status.st_mode):
                        directories.append(prefix + entry.name)
