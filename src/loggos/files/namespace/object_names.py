"""The reserved names under which the tree stores keys that are not paths. Each file has one key, and each key one file.

| key                             | file                |
|---------------------------------|---------------------|
| `a`, while `a` is a directory   | `a.loggos-object`   |
| `a/`, with content              | `a/.loggos-object`  |
| `a//b`                          | `a/.loggos-empty/b` |

The first is called displaced. It stays in its directory, so the same permissions and quotas apply to it. Only names decide, so a
tree that any protocol copies or restores keeps its keys. Anywhere else, such as beside no directory, these names are ordinary.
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
    """Return the keys that a file or directory can have at these components below a bucket. A directory's lacks its slash."""
    parent = "".join(["/" if name == EMPTY else f"{name}/" for name in names[:-1]])
    name = names[-1]
    as_ordinary_name = parent + name
    as_reserved_name = parent if name == EMPTY else parent + name.removesuffix(OBJECT)
    return as_ordinary_name, as_reserved_name


def possible_paths(path: str) -> tuple[str, ...]:
    """Return the paths at which the file of an object with this plain path can be."""
    return path, path + OBJECT, paths.child(path, OBJECT)
