"""What lies in a folder of any file system of fsspec's: all of it, or an OSError.

fsspec's own `find` and `glob` leave out a folder below the top that cannot be listed, even with on_error="raise", and a link to a
folder. A job would then give a wrong result, and a mirror delete a backup.
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections.abc import Callable, Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Any, Final

FileInfo = dict[str, Any]
ANY_DEPTH: Final = "**"


def name_of(info: FileInfo) -> str:
    return posixpath.basename(str(info["name"]))


def glob_entries(
    fs: Any,
    top: FileInfo,
    pattern: Sequence[str],
    accept_name: Callable[[str], bool],
    follow_links: bool = True,
    visited_links: tuple[str, ...] = (),
) -> Iterator[FileInfo]:
    """`pattern`: one for each level. Names that are not `wanted` are not entered. A link counts as what it names, but for one to
    a folder that is not to be followed. With several ANY_DEPTH an entry may come twice."""
    if not pattern or pattern[0] == ANY_DEPTH:
        yield from glob_entries(fs, top, pattern[1:], accept_name, follow_links, visited_links) if pattern else (top,)
    if not pattern or top["type"] != "directory":
        return
    if top.get("islink"):
        if not follow_links:
            return
        if (real := os.path.realpath(top["name"])) in visited_links:
            raise OSError(errno.ELOOP, "A link leads to a folder that it lies in: remove it", top["name"])
        visited_links = (*visited_links, real)
    for listed in fs.ls(top["name"], detail=True):
        info = {**listed, "name": listed["name"].rstrip("/")}
        if info["name"] != top["name"].rstrip("/") and accept_name(name_of(info)) and fnmatchcase(name_of(info), pattern[0]):
            info = {**fs.info(info["name"]), "name": info["name"]} if info.get("islink") else info
            yield from glob_entries(fs, info, pattern[pattern[0] != ANY_DEPTH :], accept_name, follow_links, visited_links)
