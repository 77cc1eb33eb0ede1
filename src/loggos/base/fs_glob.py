"""Glob matching on any fsspec file system that either finds every match or raises OSError.

fsspec's own `find` and `glob` silently skip a subdirectory that cannot be listed, even with on_error="raise", and they skip links
to directories. A job would then compute a wrong result, and a mirror would delete files from a backup.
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
    """Return the last path component of an entry in an fsspec directory listing."""
    return posixpath.basename(str(info["name"]))


def glob_entries(
    fs: Any,
    top: FileInfo,
    pattern: Sequence[str],
    accept_name: Callable[[str], bool],
    follow_links: bool = True,
    visited_links: tuple[str, ...] = (),
) -> Iterator[FileInfo]:
    """Yield the entries below `top` that match `pattern`, which has one glob per directory level.

    Names that `accept_name` rejects are neither returned nor entered. A link is treated as its target, but links to directories
    are entered only if `follow_links` is set. A pattern with several "**" levels may yield an entry twice. Raises OSError if a
    directory cannot be listed or a link forms a cycle.
    """
    if not pattern:
        yield top
        return
    if pattern[0] == ANY_DEPTH:  # it also matches no level at all
        yield from glob_entries(fs, top, pattern[1:], accept_name, follow_links, visited_links)
    if top["type"] != "directory":
        return
    if top.get("islink"):
        if not follow_links:
            return
        if (real := os.path.realpath(top["name"])) in visited_links:
            raise OSError(
                errno.ELOOP, "a symbolic link points to one of its own parent directories: remove the link", top["name"]
            )
        visited_links = (*visited_links, real)
    pattern_below = pattern if pattern[0] == ANY_DEPTH else pattern[1:]
    for listed in fs.ls(top["name"], detail=True):
        info = {**listed, "name": listed["name"].rstrip("/")}
        if info["name"] != top["name"].rstrip("/") and accept_name(name_of(info)) and fnmatchcase(name_of(info), pattern[0]):
            info = {**fs.info(info["name"]), "name": info["name"]} if info.get("islink") else info
            yield from glob_entries(fs, info, pattern_below, accept_name, follow_links, visited_links)
