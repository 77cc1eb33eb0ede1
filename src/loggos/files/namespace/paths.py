"""Paths: absolute, with one slash between names and none at the end."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import PATH_CHARS_MAX, PATH_DEPTH_MAX

SNAPSHOTS: Final = ".snapshot"
RESERVED: Final = ".reserved"
_INVALID: Final = re.compile(r"[:\x00-\x1f\x7f-\x9f]|/\.{0,2}/|/\.\.?\Z")
_NEVER_FOUND: Final = re.compile(r"[:\x01-\x1f\x7f-\x9f]")  # not NUL, which ends the name in a folder's entry


def validate(path: str) -> str:
    """What a client wrote, as a path. Refusal: it is none."""
    if not path.startswith("/") or _INVALID.search(path):
        raise FilesError(ErrorKind.PATH, f"Invalid path name Invalid file name: {path}")
    path = path.removesuffix("/") or "/"
    if len(path) > PATH_CHARS_MAX or path.count("/") > PATH_DEPTH_MAX:
        raise FilesError(ErrorKind.IO, f"Pathname too long. Limit {PATH_CHARS_MAX} characters, {PATH_DEPTH_MAX} levels.")
    return path


def validate_for_lookup(path: str) -> str:
    """As `checked`, for a path that will not be created: Hadoop reads `//` as `/`, and an illegal name is just not found."""
    if _INVALID.search(path):
        path = collapse_slashes(path)
        validate(_NEVER_FOUND.sub("_", path))
        return path.removesuffix("/") or "/"
    return validate(path)


def collapse_slashes(path: str) -> str:
    return re.sub("//+", "/", path)


def split(path: str) -> list[str]:
    return path[1:].split("/") if path != "/" else []


def join(names: Sequence[str]) -> str:
    return "/" + "/".join(names)


def child(path: str, name: str) -> str:
    return f"{path.removesuffix('/')}/{name}"


def parent(path: str) -> str:
    return path.rpartition("/")[0] or "/"


def is_within(path: str, directory: str) -> bool:
    """Or the same."""
    return path.startswith(directory) and (directory == "/" or path[len(directory) : len(directory) + 1] in ("", "/"))
