"""Maps S3 keys that are not valid paths to reserved file names, so that each file has one key, and each key one file.

Objects are stored as files in a directory tree. An object's *plain path* is /BUCKET/KEY, as far as that is a valid path. Three
kinds of keys need a reserved name, OBJECT (".loggos-object") or EMPTY (".loggos-empty"):

| key                             | file                |
|---------------------------------|---------------------|
| `a`, while `a` is a directory   | `a.loggos-object`   |
| `a/`, with content              | `a/.loggos-object`  |
| `a//b`                          | `a/.loggos-empty/b` |

An object of the first kind is called *displaced*. Its file stays in the same parent directory, so the same permissions and quotas
apply to it. The mapping depends only on names, so a tree that is copied or restored through any protocol keeps its keys. Outside
these three cases the names are ordinary: if there is no directory `a`, the file `a.loggos-object` has the key `a.loggos-object`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from loggos.base import reserved_names
from loggos.files.namespace import paths

STEM: Final = reserved_names.STEM
OBJECT: Final = reserved_names.OBJECT
EMPTY: Final = reserved_names.EMPTY


def tree_path(key_path: str) -> str:
    """Return the plain path of `/BUCKET/KEY`, which has no final slash and no empty name. Grants apply to this path."""
    path = key_path.removesuffix("/")
    return paths.join([name or EMPTY for name in paths.split(path)]) if "//" in key_path else path


def displaced(names: Sequence[str]) -> list[str]:
    """Return the components of the path at which an object is stored while a directory has its plain path `names`."""
    return [*names[:-1], names[-1] + OBJECT]


def plain_path(path: str) -> str:
    """Return the plain path of the object that the file at `path` may hold."""
    return path.removesuffix(OBJECT).removesuffix("/") or path


def possible_keys(names: Sequence[str]) -> tuple[str, ...]:
    """Return the two keys that the path `names` below a bucket can stand for: with its last name as ordinary, and as reserved.

    The two are equal unless that name is a reserved one. A directory's key is returned without its final slash.
    """
    parent = "".join(["/" if name == EMPTY else f"{name}/" for name in names[:-1]])
    name = names[-1]
    as_ordinary_name = parent + name
    as_reserved_name = parent if name == EMPTY else parent + name.removesuffix(OBJECT)
    return as_ordinary_name, as_reserved_name


def possible_paths(path: str) -> tuple[str, ...]:
    """Return the paths at which the file of an object with this plain path can be."""
    return path, path + OBJECT, paths.child(path, OBJECT)
