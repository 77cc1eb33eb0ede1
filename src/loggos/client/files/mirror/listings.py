"""Converts between the two listings of a source or target of `loggos fs mirror`: a tree of paths, and a flat set of S3 keys.

Some keys are not valid paths, such as `a//b`, or `a` beside `a/b`. Loggos's file system stores those under *reserved names*,
which `key_component` turns back into keys. So every tree can be written as keys. In the other direction, a key that is no valid
path is refused, and never renamed. A *marker* is an object whose key ends in a slash, by which S3 represents a directory.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from loggos.base.fs_glob import FileInfo
from loggos.base.reserved_names import key_component
from loggos.client.files.atomic_write import is_temporary

TOP: Final = "."  # the relative path of a tree's root


class Tree(NamedTuple):
    """fsspec's info dict for each file and directory by relative path, and the reason for each name that cannot be copied."""

    entries: dict[str, FileInfo]
    refused: dict[str, str]


class Listed(NamedTuple):
    """What a listing shows of a key. `path` is the key's relative path, if the listing was made from a tree.

    A *plain directory* is an empty directory of a tree. Unlike a marker, it is not an object.
    """

    size: int
    path: str = ""
    is_plain_directory: bool = False


def prefixes(key: str) -> Iterator[str]:
    """Yield each beginning of a key that ends in a slash."""
    return (key[: at + 1] for at, letter in enumerate(key) if letter == "/")


def is_directory_key(key: str) -> bool:
    """Return whether a relative key names a directory. The empty key names the mirror's root."""
    return not key or key.endswith("/")


def is_irregular(key: str) -> bool:
    """Return whether a relative key has a component that a path would lose or resolve."""
    return bool(key) and any(name in ("", ".", "..") for name in key.removesuffix("/").split("/"))


def keys_by_path(entries: Mapping[str, FileInfo]) -> dict[str, str]:
    """Return the relative key of each entry of a tree. That of a directory ends in a slash, and that of the root is empty."""
    subdirectories = defaultdict[str, set[str]](set)
    for path, info in entries.items():
        if info["type"] == "directory" and path != TOP:
            parent, name = posixpath.split(path)
            subdirectories[parent].add(name)
    keys = {TOP: ""}
    for path in sorted(entries.keys() - {TOP}):  # A directory sorts before its entries.
        parent, name = posixpath.split(path)
        is_directory = entries[path]["type"] == "directory"
        key = keys[parent or TOP] + key_component(name, is_directory, subdirectories[parent])
        keys[path] = f"{key}/" if is_directory else key
    return keys


def as_keys(entries: Mapping[str, FileInfo]) -> dict[str, Listed]:
    """Return the keys of a tree's files, and of those directories that are S3's markers or empty."""
    keys = keys_by_path(entries)
    parents = {posixpath.dirname(path) or TOP for path in entries if path != TOP}
    listed = {}
    for path, info in entries.items():
        if info["type"] == "file":
            listed[keys[path]] = Listed(info["size"], path)
        # "s3_object" is set for a directory that was created as a marker. A directory with entries is implied by their keys.
        elif info.get("s3_object") or (info["type"] == "directory" and path not in parents):
            listed.setdefault(keys[path], Listed(0, path, is_plain_directory=not info.get("s3_object")))
    return listed


def as_tree(keys: Mapping[str, Listed]) -> Tree:
    """Return the tree that has each key as a path, and the reasons for the keys that no tree can have."""
    refused = {key: reason for key, listed in keys.items() if (reason := _why_not_a_path(key, listed.size))}
    paths = [key for key in keys if key not in refused]
    directories = {TOP} | {prefix.removesuffix("/") for key in paths for prefix in prefixes(key)}
    entries: dict[str, FileInfo] = {name: {"type": "directory", "size": 0} for name in directories}
    for key in paths:
        if key in directories:
            refused[key] = "other keys need a directory of this name"
        elif not is_directory_key(key):
            entries[key] = {"type": "file", "size": keys[key].size}
    advice = "rename the object, or mirror into a bucket"
    reasons = {key: f"the key cannot be a file's path, because {reason}: {advice}" for key, reason in sorted(refused.items())}
    return Tree(dict(sorted(entries.items())), reasons)


def _why_not_a_path(key: str, size: int) -> str:
    """Return why a key with `size` bytes of content cannot be a path, or "" if it can."""
    if is_irregular(key):
        return "it has a leading slash, //, or . or .. as a component"
    if is_directory_key(key) and size:
        return "it ends in a slash, and has content"
    if "\0" in key:
        return "it has a NUL character"
    if any(map(is_temporary, key.split("/"))):
        return "its name is that of an unfinished write"
    return ""
