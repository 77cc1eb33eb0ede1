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

Info = dict[str, Any]
ANY_DEPTH: Final = "**"


def name_of(info: Info) -> str:
    return posixpath.basename(str(info["name"]))


def matching(
    fs: Any, top: Info, pattern: Sequence[str], wanted: Callable[[str], bool], follows: bool = True, above: tuple[str, ...] = ()
) -> Iterator[Info]:
    """`pattern`: one for each level. Names that are not `wanted` are not entered. A link counts as what it names, but for one to
    a folder that is not to be followed. With several ANY_DEPTH an entry may come twice."""
    if not pattern or pattern[0] == ANY_DEPTH:
        yield from matching(fs, top, pattern[1:], wanted, follows, above) if pattern else (top,)
    if not pattern or top["type"] != "directory":
        return
    if top.get("islink"):
        if not follows:
            return
        if (real := os.path.realpath(top["name"])) in above:
            raise OSError(errno.ELOOP, "A link leads to a folder that it lies in: remove it", top["name"])
        above = (*above, real)
    for listed in fs.ls(top["name"], detail=True):
        info = {**listed, "name": listed["name"].rstrip("/")}
        if info["name"] != top["name"].rstrip("/") and wanted(name_of(info)) and fnmatchcase(name_of(info), pattern[0]):
            info = {**fs.info(info["name"]), "name": info["name"]} if info.get("islink") else info
            yield from matching(fs, info, pattern[pattern[0] != ANY_DEPTH :], wanted, follows, above)
