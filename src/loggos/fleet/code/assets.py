"""Copies the static assets of a service's earlier revisions (deployed versions) into a starting replica's folder.

A page that is still open in a browser refers to the scripts and styles of the revision that served it, and would break without
them. An asset is *hashed* if its name contains a digest of its content, as bundlers write it. A name is *doubtful* if that
digest could also be a word. A doubtful file is added only to a folder that has hashed files.

The application serves the added files itself, with its own headers and rules. No file is replaced, and no manifest is added, so
the current revision's pages never refer to them. The files are added before the command starts, because WhiteNoise and Next.js
list their files only once.
"""

from __future__ import annotations

import os
import re
import shutil
import tarfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from io import BytesIO
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import LoggosError
from loggos.base.plurals import counted
from loggos.protocols.assets import is_hashed, may_be_hashed

BYTES_MAX: Final = 256 << 20  # This limit and FILES_MAX apply to all that is added to one replica.
FILES_MAX: Final = 20_000
SECONDS_MAX: Final = 60  # after which no further revision is read
# A revision's doubtful files are held in memory, up to this size, until all its hashed files have been added.
DOUBTFUL_BYTES_MAX: Final = 32 << 20

Files = Iterable[tuple[tarfile.TarInfo, IO[bytes]]]
# Files that are never added: hidden files, paths that lead out of the folder (with ".." or a leading "/"), and manifests, because
# some frameworks load whichever manifest they find.
_NEVER: Final = re.compile(r"(?:\A|/)(?:\.[^/]*|\.\./.*|[^/]*manifest[^/]*\.json[^/]*)\Z|\A/")
# Folders whose files may have hashed names, but are not for browsers: migrations, Python's and Go's packages, the server side of
# Next.js, and all hidden folders except the build outputs .next, .output and .svelte-kit.
_NOT_SERVED: Final = re.compile(
    r"(?:\A|/)(?:migrations|site-packages|go/pkg|\.next/(?:server|cache|dev)|\.(?!(?:next|output|svelte-kit)/)[^/]*)/"
)


class _LimitError(Exception):
    """The files that were added have reached a limit."""


def carry_assets(
    open_revision: Callable[[int], AbstractContextManager[Files]],
    work: Path,
    log: Callable[[str], None],
    revisions: Sequence[int] = (),
    folders: Sequence[str] = (),
    bytes_max: int = BYTES_MAX,
) -> None:
    """Add the assets of `revisions` to `work`: all files in `folders`, or else the hashed ones. A failure is only logged."""
    target = _Target(work, folders, bytes_max)
    deadline_s = time.monotonic() + SECONDS_MAX
    for number in revisions:
        try:
            if time.monotonic() > deadline_s:
                raise _LimitError(f"{SECONDS_MAX} s")
            with open_revision(number) as files:
                has_assets = target.add_revision(files)
            if not has_assets and not target.uses_assets():
                break  # so that a service without assets reads one archive, and not all
        except _LimitError as limit:
            log(f"Assets of revision {number} and before are left out, because adding them would take more than {limit}")
            break
        except (LoggosError, OSError, EOFError, tarfile.TarError) as error:
            log(f"Open pages of revision {number} may lack their assets, which cannot be added: {error}")
    if target.count:
        log(f"Added assets of earlier releases: {counted(target.count, 'file')}, {target.size_bytes >> 10:,} KiB")


class _Target:
    """A replica's folder, and what has been added to it."""

    def __init__(self, work: Path, folders: Sequence[str], bytes_max: int) -> None:
        self._work = work.resolve()
        self._folders = tuple(f"{folder}/" for folder in folders)
        self._bytes_max = min(bytes_max, BYTES_MAX)
        self.count = 0
        self.size_bytes = 0

    def add_revision(self, files: Files) -> bool:
        """Add the assets among a revision's files that are missing, and return whether it has any assets."""
        has_assets = False
        doubtful: dict[str, bytes] = {}  # their hashes look like words
        space_bytes = DOUBTFUL_BYTES_MAX
        for header, content in files:
            name = header.name
            # An archive has node_modules last, so no asset can follow.
            if "/node_modules/" in f"/{name}":
                break
            if self._is_asset(name):
                has_assets = True
                self._add(name, header.size, content)
            elif header.size <= space_bytes and self._is_doubtful(name):
                doubtful[name] = content.read()
                space_bytes -= header.size
        has_hashes = {parent: self._has_hashed_files(parent) for parent in set(map(os.path.dirname, doubtful))}
        for name, data in doubtful.items():
            if has_hashes[os.path.dirname(name)]:
                has_assets = True
                self._add(name, len(data), BytesIO(data))
        return has_assets

    def uses_assets(self) -> bool:
        """Return whether the folder has a hashed file, or folders with assets were named."""
        for _, folders, names in os.walk(self._work):
            if self._folders or any(map(is_hashed, names)):
                return True
            folders[:] = [name for name in folders if name != "node_modules"]
        return False

    def _is_doubtful(self, name: str) -> bool:
        return not self._folders and may_be_hashed(name) and _is_allowed(name) and not os.path.lexists(self._work / name)

    def _is_asset(self, name: str) -> bool:
        if self._folders:
            return name.startswith(self._folders) and not _NEVER.search(name)
        return is_hashed(name) and _is_allowed(name)

    def _has_hashed_files(self, folder: str) -> bool:
        return os.path.isdir(self._work / folder) and any(map(is_hashed, os.listdir(self._work / folder)))

    def _add(self, name: str, size_bytes: int, content: IO[bytes]) -> None:
        """Write one file, unless its path exists or leads out of the folder through a link. Raises _LimitError at a limit."""
        path = self._work / name
        if os.path.lexists(path) or not Path(os.path.realpath(path)).is_relative_to(self._work):
            return
        if self.count >= FILES_MAX or self.size_bytes + size_bytes > self._bytes_max:
            raise _LimitError(f"{FILES_MAX:,} files or {self._bytes_max / (1 << 20):,.0f} MiB")
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
        except (FileExistsError, NotADirectoryError):  # this release has a file in the folder's place
            return
        try:
            with path.open("xb") as file:
                shutil.copyfileobj(content, file)
        except BaseException:  # caches would keep a truncated asset for ever
            path.unlink(missing_ok=True)
            raise
        self.count += 1
        self.size_bytes += size_bytes


def _is_allowed(name: str) -> bool:
    return not _NEVER.search(name) and not _NOT_SERVED.search(name)
