"""Decides which paths a name or glob pattern selects, and where a copy or move puts them.

A name that exists is taken literally, even as a leading directory of a pattern: if `a[1]` exists, it does not select `a1`.
"""

from __future__ import annotations

import errno
import glob
import os
import posixpath
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from fsspec.utils import glob_translate, other_paths

from loggos.base.fs_glob import ANY_DEPTH, FileInfo, name_of
from loggos.base.run_ahead import run_ahead
from loggos.client.files.errors import os_error
from loggos.client.files.listings import Entries, file_infos, list_ahead


def as_pattern(fs: Any, path: str) -> str | None:
    """Return `path` as a glob pattern, or None if it has no wildcards or is the literal name of an existing file.

    Wildcard characters in leading directories that exist under their literal names are escaped.
    """
    head = path
    while glob.has_magic(head) and not fs.exists(head):
        head = posixpath.dirname(head)
    return None if head == path else glob.escape(head) + path[len(head) :]


def _final_slash(given: Any) -> str:
    """Return "/" if the path ends with a slash, or else "".

    A trailing slash makes a glob pattern match only directories, and must be restored because fsspec's `_strip_protocol` removes
    it.
    """
    return "/" if str(given).endswith("/") else ""


class _Visit(NamedTuple):
    """A file or directory, and the indexes of the pattern's components that its children may match. `**` makes several possible.

    The index after the last component means that the entry itself matches.
    """

    info: FileInfo
    positions: set[int]


class Glob:
    """Matches a glob pattern one path component at a time, so that it lists only directories that can contain a match."""

    def __init__(self, fs: Any, pattern: str, maxdepth: int | None, on_error: Callable[[OSError], object]) -> None:
        self._fs = fs
        self._on_error = on_error
        parts = pattern.split("/")
        fixed = next(index for index, part in enumerate(parts) if glob.has_magic(part))
        self.root = "/".join(parts[:fixed]) or "/"
        self._parts = parts[fixed:]
        self._expressions = [re.compile(glob_translate(part)) for part in self._parts]
        self._depth_max = self._parts.index(ANY_DEPTH) + maxdepth if maxdepth and ANY_DEPTH in self._parts else None

    def matches(self) -> Iterator[FileInfo]:
        """Yield the info dict of each matching path, level by level."""
        end = len(self._parts)
        level = [_Visit(root, self._passing_any_depth(root, {0})) for root in self._read(lambda: [self._fs.info(self.root)])]
        depth = 0
        while level:
            yield from (visit.info for visit in level if end in visit.positions)
            if depth == self._depth_max:
                return
            unfinished = [_Visit(info, positions - {end}) for info, positions in level if info["type"] == "directory"]
            level = []
            for visit, read in self._candidates([each for each in unfinished if each.positions]):
                children = [_Visit(child, self._following(child, visit.positions)) for child in self._read(read)]
                level += [child for child in children if child.positions]
            depth += 1

    def _read(self, request: Callable[[], list[FileInfo]]) -> list[FileInfo]:
        try:
            return request()
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            self._on_error(error)
            return []

    def _passing_any_depth(self, info: FileInfo, positions: set[int]) -> set[int]:
        """Add the positions that a directory reaches because `**` also matches no level at all."""
        for index, part in enumerate(self._parts):
            if info["type"] == "directory" and part == ANY_DEPTH and index in positions:
                positions.add(index + 1)
        return positions

    def _following(self, child: FileInfo, positions: set[int]) -> set[int]:
        """Return the positions of an entry whose directory has `positions`."""
        end = len(self._parts)
        following = set()
        for index in positions:
            if self._parts[index] == ANY_DEPTH:
                following |= {index, end} if index + 1 == end else {index}
            elif self._expressions[index].match(name_of(child)):
                following.add(index + 1)
        return self._passing_any_depth(child, following)

    def _only_name(self, visit: _Visit) -> str:
        """Return the one name that can match in a directory, or "" if the directory must be listed."""
        name, *others = {self._parts[index] for index in visit.positions}
        return "" if others or glob.has_magic(name) else name

    def _candidates(self, visits: list[_Visit]) -> Iterator[tuple[_Visit, Callable[[], list[FileInfo]]]]:
        """Yield each directory with a function that returns those of its entries that may match."""

        def look_up(visit: _Visit) -> list[FileInfo]:
            return [self._fs.info(posixpath.join(visit.info["name"], self._only_name(visit)))]

        def below(directory: str, entries: Entries) -> list[FileInfo]:
            return [info for info in file_infos(entries) if info["name"] != directory]

        yield from run_ahead(look_up, filter(self._only_name, visits))
        listed = {visit.info["name"]: visit for visit in visits if not self._only_name(visit)}
        for directory, entries in list_ahead(self._fs.api, list(listed)):
            yield listed[directory], partial(below, directory, entries)


def expand_paths(fs: Any, paths: Any, recursive: bool, maxdepth: int | None, literal: bool = False, **options: Any) -> list[str]:
    """Expand paths like fsspec's `expand_path`, on any file system, but take existing names literally."""
    if maxdepth is not None and maxdepth < 1:
        raise ValueError("maxdepth must be at least 1")
    found: set[str] = set()
    for given in [paths] if isinstance(paths, str | os.PathLike) else paths:
        path = fs._strip_protocol(given)
        pattern = None if literal else as_pattern(fs, path)
        if pattern is None:
            found.update(fs.find(path, maxdepth=maxdepth, withdirs=True, **options) if recursive else [path])
            continue
        for name, info in fs.glob(pattern + _final_slash(given), maxdepth=maxdepth, detail=True, **options).items():
            if recursive and maxdepth != 1 and info["type"] == "directory":
                found.update(fs.find(name, maxdepth=maxdepth and maxdepth - 1, withdirs=True, **options))
            found.add(name)
    if not found:
        raise os_error(errno.ENOENT, str(paths))
    return sorted(found)


def copy_plan(
    fs: Any, source: Any, to_fs: Any, target: Any, recursive: bool, maxdepth: int | None
) -> tuple[list[str], list[str]]:
    """Expand a copy from `source` on `fs` to `target` on `to_fs` into parallel lists of source and target paths.

    The rules are those of the page "Copying files and directories" in fsspec's manual.
    """
    if isinstance(source, list) and isinstance(target, list):
        return source, target
    if isinstance(source, os.PathLike) and recursive and fs.isdir(source):
        # fsspec treats a Path as a list, and would put all files of the tree into one directory.
        source = f"{os.fspath(source)}/"
    sources = expand_paths(fs, source, recursive, maxdepth)
    is_single = isinstance(source, str)
    if is_single and (not recursive or maxdepth is not None):
        sources = [path for path in sources if not fs.isdir(path)]
    if not sources:
        return [], []
    if isinstance(target, list):
        return sources, other_paths(sources, target)
    if not is_single:
        targets = other_paths(sources, to_fs._strip_protocol(target), flatten=True)
        if len(set(targets)) < len(targets):
            files = [new for old, new in zip(sources, targets, strict=True) if not fs.isdir(old)]
            _check_no_collisions(files)
        return sources, targets
    if as_pattern(fs, fs._strip_protocol(source)) is not None:
        keeps_name = len(sources) == 1
    else:
        is_contents = posixpath.basename(source) in ("", "..")  # the name `..` would lead out of the target
        keeps_name = not is_contents and (str(target).endswith("/") or to_fs.isdir(target))
    return sources, [path or "/" for path in other_paths(sources, to_fs._strip_protocol(target), exists=keeps_name)]


def move_plan(fs: Any, source: Any, target: Any) -> list[tuple[str, str]]:
    """Expand a move into a list of (old path, new path) renames.

    Raises OSError if one rename would overwrite the file of another.
    """
    if isinstance(target, list):
        sources = fs._strip_protocol(source) if isinstance(source, list) else expand_paths(fs, source, False, None)
        moves = list(zip(sources, fs._strip_protocol(target), strict=True))
    else:
        moves = _moves_to(fs, source, fs._strip_protocol(target), str(target).endswith("/"))
    _check_no_collisions([new for _, new in moves])
    for old, _ in moves:
        fs.info(old)
    moves = [(old, new) for old, new in moves if old != new]
    waiting = {old for old, _ in moves}
    for old, new in moves:
        waiting.discard(old)
        if new in waiting:
            raise os_error(errno.EEXIST, new, "it would be replaced before it is moved, so nothing was moved")
        if new.startswith(old.rstrip("/") + "/"):
            raise os_error(errno.EINVAL, old, f"it cannot be moved into itself, to {new}")
    return moves


def _moves_to(fs: Any, source: Any, target: str, is_directory: bool) -> list[tuple[str, str]]:
    if not isinstance(source, str | os.PathLike):
        sources = _outermost(expand_paths(fs, source, False, None)) if source else []
        return [(old, posixpath.join(target, posixpath.basename(old))) for old in sources]
    path = fs._strip_protocol(source)
    if (pattern := as_pattern(fs, path)) is None:
        is_into = path != target and (is_directory or fs.isdir(target))
        return [(path, posixpath.join(target, posixpath.basename(path)) if is_into else target)]
    above = path.removesuffix(f"/{ANY_DEPTH}") or "/"  # `dir/**` also matches the directory, but means its contents.
    sources = _outermost([old for old in fs.glob(pattern + _final_slash(source)) if old not in (above, target)])
    if not sources:
        raise os_error(errno.ENOENT, path)
    base = posixpath.commonpath([posixpath.dirname(old) for old in sources])
    return [(old, posixpath.join(target, posixpath.relpath(old, base))) for old in sources]


def _outermost(paths: list[str]) -> list[str]:
    """Return the paths that are not below another of the `paths`, because moving a directory also moves its contents."""
    kept: list[str] = []
    for path in sorted(paths, key=lambda each: each.split("/")):
        if not kept or not path.startswith(f"{kept[-1]}/"):
            kept.append(path)
    return kept


def _check_no_collisions(targets: list[str]) -> None:
    seen = set()
    for target in targets:
        if target in seen:
            raise os_error(errno.EEXIST, target, "several files would get the same name, so nothing was done")
        seen.add(target)
