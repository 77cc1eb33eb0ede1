"""Path validation and manipulation. A valid path is absolute, has one slash between components, and has no trailing slash."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import PATH_CHARS_MAX, PATH_DEPTH_MAX

SNAPSHOTS: Final = ".snapshot"
RESERVED: Final = ".reserved"
_NAME: Final = r"(?!\.\.?(?:/|\Z))[^/\x00-\x1f\x7f-\x9f]+"  # neither "." nor "..", and without control characters
_VALID: Final = re.compile(rf"(?:/{_NAME})+/?|/")
_NEVER_FOUND: Final = re.compile(r"[\x01-\x1f\x7f-\x9f]")  # excludes NUL, which terminates the name in a directory entry


def validate(path: str) -> str:
    """Return a client's path without a trailing slash. Raises FilesError if it is invalid or too long."""
    if not _VALID.fullmatch(path):
        raise FilesError(ErrorKind.PATH, f"Invalid path name Invalid file name: {path}")
    path = path.removesuffix("/") or "/"
    if len(path) > PATH_CHARS_MAX or path.count("/") > PATH_DEPTH_MAX:
        raise FilesError(ErrorKind.IO, f"Pathname too long. Limit {PATH_CHARS_MAX} characters, {PATH_DEPTH_MAX} levels.")
    return path


def validate_for_lookup(path: str) -> str:
    """Validate a path that will not be created. As in Hadoop, `//` means `/`, and an illegal name is simply not found."""
    try:
        return validate(path)
    except FilesError:
        path = collapse_slashes(path)
        validate(_NEVER_FOUND.sub("_", path))
        return path.removesuffix("/") or "/"


def collapse_slashes(path: str) -> str:
    """Replace consecutive slashes by one slash."""
    return re.sub("//+", "/", path) if "//" in path else path


def split(path: str) -> list[str]:
    """Return the components of a path. The root has none."""
    return path[1:].split("/") if path != "/" else []


def join(names: Sequence[str]) -> str:
    """Return the absolute path with these components."""
    return "/" + "/".join(names)


def child(path: str, name: str) -> str:
    """Return the path of the entry `name` in a directory."""
    return f"{path.removesuffix('/')}/{name}"


def parent(path: str) -> str:
    """Return the parent directory. The root is its own parent."""
    return path.rpartition("/")[0] or "/"


def is_within(path: str, directory: str) -> bool:
    """Return whether `path` is the directory itself or is below it."""
    return path.startswith(directory) and (directory == "/" or path[len(directory) : len(directory) + 1] in ("", "/"))
