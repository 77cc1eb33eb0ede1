"""Glob matching on any fsspec file system that either finds every match or raises OSError.

fsspec's own `find` and `glob` silently skip a subdirectory that cannot be listed, even with on_error="raise", and they skip links
to directories. A job would then compute a wrong result, and a mirror would delete files from a backup. In S3, directories
are the prefixes of keys, so `/a`, `a//b`, and `a` beside `a/b` are all found.
"""

from __future__ import annotations

import errno
import os
import posixpath
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import Any, Final

from loggos.base.reserved_names import key_component
from loggos.base.s3_listing import hides_keys_below_objects, is_s3, list_pages

FileInfo = dict[str, Any]
ANY_DEPTH: Final = "**"
_MAY_HIDE: Final = "may_hide_keys"  # in the FileInfo of an object
_DIRECTORY_NAME: Final = re.compile(r"(?!part-)[^.]+")  # without a suffix, and not a part of a job's output
_NOT_NAMES: Final = ("", ".", "..")  # These components of a key come from joining paths, and do not mean that it is hidden.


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
    *,
    matches_keys: bool = True,
    warn: Callable[[str], None] = lambda _: None,
) -> Iterator[FileInfo]:
    """Yield the entries below `top` that match `pattern`, which has one glob per directory level.

    Names that `accept_name` rejects are neither returned nor entered. A link is treated as its target, but links to directories
    are entered only if `follow_links` is set. A pattern with several "**" levels may yield an entry twice. Raises OSError if a
    directory cannot be listed, a link forms a cycle, or a match is an object that s3fs cannot open.

    With `matches_keys`, a file with a reserved name, such as `a.csv.loggos-object`, is matched by the S3 key that it holds. In
    S3, an object and a directory can have the same name. Both are yielded, and the object is the last. MinIO does not list
    such a directory, so there `warn` is called if the search meets an object with a name like a directory's.
    """
    search = _Search(fs, accept_name, follow_links, matches_keys, [])
    if is_s3(fs) and top["type"] == "file":
        below = _first_page_below(fs, top["name"])
        if below.get("Contents"):
            found = search.visit({"name": top["name"], "type": "directory", "size": 0}, pattern, visited_links)
            yield from (info for info in found if info["name"] != top["name"])
        elif below:
            top = {**top, _MAY_HIDE: hides_keys_below_objects(below)}
    yield from search.visit(top, pattern, visited_links)
    if suspects := search.suspects:
        problem = f"s3://{suspects[0]} is an object, and MinIO lists no key below an object, so any such key is left out"
        warn(f"{problem}: if there is a folder of that name, rename the object")


@dataclass(frozen=True, slots=True)
class _Search:
    fs: Any
    accept_name: Callable[[str], bool]
    follow_links: bool
    matches_keys: bool
    suspects: list[str]  # the objects that may hide a directory in which the pattern has matches

    def visit(self, top: FileInfo, pattern: Sequence[str], visited_links: tuple[str, ...]) -> Iterator[FileInfo]:
        if not pattern:
            _check_readable(top)
            yield top
            return
        if pattern[0] == ANY_DEPTH:  # it also matches no level at all
            yield from self.visit(top, pattern[1:], visited_links)
        if top["type"] != "directory":
            if top.get(_MAY_HIDE) and _DIRECTORY_NAME.fullmatch(name_of(top)):
                self.suspects.append(top["name"])
            return
        if top.get("islink"):
            if not self.follow_links:
                return
            if (real := os.path.realpath(top["name"])) in visited_links:
                raise OSError(
                    errno.ELOOP, "a symbolic link points to one of its own parent directories: remove the link", top["name"]
                )
            visited_links = (*visited_links, real)
        pattern_below = pattern if pattern[0] == ANY_DEPTH else pattern[1:]
        for name, info in self._children(top):
            is_accepted = name in _NOT_NAMES or self.accept_name(name)
            if is_accepted and fnmatchcase(name, pattern[0]):
                info = {**self.fs.info(info["name"]), "name": info["name"]} if info.get("islink") else info
                yield from self.visit(info, pattern_below, visited_links)

    def _children(self, directory: FileInfo) -> list[tuple[str, FileInfo]]:
        """Return the entries of a directory, each with the name that a pattern must match."""
        if is_s3(self.fs) and directory["name"].strip("/"):  # Above the buckets there are no keys.
            return _children_in_bucket(self.fs, directory)
        listed = [{**info, "name": info["name"].rstrip("/")} for info in self.fs.ls(directory["name"], detail=True)]
        entries = [info for info in listed if info["name"] != directory["name"].rstrip("/")]
        if not self.matches_keys:
            return [(name_of(info), info) for info in entries]
        directories = {name_of(info) for info in entries if info["type"] == "directory"}
        return [(key_component(name_of(info), info["type"] == "directory", directories), info) for info in entries]


def _first_page_below(fs: Any, name: str) -> dict[str, Any]:
    """Return a listing with a key below the object `name`, if there is one. It is {} for a user who may only read objects."""
    bucket, _, key = name.partition("/")
    page: dict[str, Any] = {}
    with suppress(PermissionError):
        for page in list_pages(fs, bucket, f"{key}/", MaxKeys=1):
            if page.get("Contents"):
                break
    return page


def _children_in_bucket(fs: Any, directory: FileInfo) -> list[tuple[str, FileInfo]]:
    """Return the common prefixes and then the objects one level below a directory of S3, each with its key's last component."""
    bucket, _, key = directory["name"].lstrip("/").partition("/")
    prefix = directory.get("Prefix") or (f"{key.rstrip('/')}/" if key else "")
    directories = []
    objects = []
    for page in list_pages(fs, bucket, prefix, Delimiter="/"):
        for common in page.get("CommonPrefixes", []):
            key = common["Prefix"].removesuffix("/")
            directories.append((key[len(prefix) :], {**common, "name": f"{bucket}/{key}", "type": "directory", "size": 0}))
        for listed in page.get("Contents", []):
            key = listed["Key"]
            is_marker = key == prefix and not listed["Size"]
            if not is_marker:
                info = {**listed, "name": f"{bucket}/{key}", "type": "file", "size": listed["Size"]}
                objects.append((key[len(prefix) :], info | {_MAY_HIDE: hides_keys_below_objects(page)}))
    return directories + objects


def _check_readable(info: FileInfo) -> None:
    """Raise OSError for an object whose name s3fs would take for that of another."""
    key = info.get("Key", "")
    if info["type"] == "file" and (key.endswith("/") or "?versionId=" in key):
        reason = (
            "s3fs cannot open a key that ends in / or contains ?versionId=: rename the object, or leave it out of the pattern"
        )
        raise OSError(errno.EINVAL, reason, info["name"])
