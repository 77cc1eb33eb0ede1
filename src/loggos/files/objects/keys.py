"""Maps buckets and keys to paths. A name that cannot be stored is an error when it is written, and otherwise is missing."""

from __future__ import annotations

import re
from typing import Final

from loggos.base.reserved_names import BUCKET_NAME
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import KEY_BYTES_MAX, NAME_BYTES_MAX, PATH_DEPTH_MAX
from loggos.files.namespace import object_names, paths

_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_TEMPORARY: Final = re.compile(r"\.loggos-[0-9a-f]{24}\._COPYING_")  # see client/files/atomic_write.py
_NOWHERE: Final = "."  # a name that no directory contains


def is_bucket_name(name: str) -> bool:
    """Return whether a top-level directory with this name is a bucket."""
    return BUCKET_NAME.fullmatch(name) is not None


def is_temporary(name: str) -> bool:
    """Return whether this is the name of an unfinished write through `loggos://`, which S3 hides."""
    return _TEMPORARY.fullmatch(name) is not None


def has_illegal_character(text: str) -> bool:
    """Return whether the text has a character that no file name may have."""
    return _CONTROL.search(text) is not None


def bucket_path(bucket: str, is_new: bool = False) -> str:
    """Return the path of a bucket. If no bucket can have this name, raises FilesError: it is missing, or invalid if `is_new`."""
    if not is_bucket_name(bucket):
        rule = "use 3 to 63 lower-case letters, digits, dots and hyphens, and neither an IP address nor `webhdfs`"
        kind = ErrorKind.BUCKET_NAME if is_new else ErrorKind.NO_BUCKET
        raise FilesError(kind, f"{bucket[:80]!r} is not a valid bucket name: {rule}")
    return f"/{bucket}"


def _first_problem(key: str) -> tuple[int, str]:
    """Return the index of the key's first component that cannot be stored and the reason, which is "" if there is none."""
    if 0 < len(key) <= NAME_BYTES_MAX and key.isascii() and key.isprintable():
        is_ordinary = "/." not in f"/{key}" and key.count("/") < PATH_DEPTH_MAX - 1  # Every reserved name begins with a dot.
        if is_ordinary:
            return 0, ""
    is_illegal = has_illegal_character(key)
    for index, name in enumerate(key.removesuffix("/").split("/", PATH_DEPTH_MAX)):
        if index == PATH_DEPTH_MAX - 1:
            return index, f"it has more than {index} components"
        if is_illegal and has_illegal_character(name):
            return index, "it has a control character or invalid UTF-8"
        if name in (".", ".."):
            return index, "it has `.` or `..` as a component"
        if name == paths.SNAPSHOTS or is_temporary(name) or (name == object_names.EMPTY and index < key.count("/")):
            return index, f"the name {name} is reserved"
        if len(name.encode()) > NAME_BYTES_MAX:
            return index, f"it has more than {NAME_BYTES_MAX} bytes between two slashes"
    return 0, "" if key else "it is empty"


def key_problem(key: str) -> str:
    """Return why no object can have this key, or "" if one can."""
    return _first_problem(key)[1]


def key_path(bucket: str, key: str) -> str:
    """Return `/BUCKET/KEY`, by which log commands name an object. Raises FilesError if the key is empty.

    A key that cannot be stored gets a path at which nothing can exist, below its valid components, whose grants thus apply.
    """
    index, problem = _first_problem(key)
    if not key:
        raise FilesError(ErrorKind.PATH, "The key is empty: name an object")
    if problem:
        key = "/".join([*key.split("/", index)[:index], _NOWHERE])
    return f"{bucket_path(bucket)}/{key}"


def new_key_path(bucket: str, key: str) -> str:
    """Return `key_path` for an object that is being written. Longer keys, which other protocols can create, stay readable."""
    if len(key.encode(errors="replace")) > KEY_BYTES_MAX:
        raise FilesError(ErrorKind.LONG_KEY, f"The key has more than {KEY_BYTES_MAX} bytes: use a shorter one")
    if problem := key_problem(key):
        raise FilesError(ErrorKind.PATH, f"The key {key[:200]!r} cannot be the path of a file, since {problem}: use another key")
    return f"{bucket_path(bucket)}/{key}"


def object_path(bucket: str, key: str) -> str:
    """Return the path whose grants apply to an object. Raises FilesError as `key_path` does."""
    return object_names.tree_path(key_path(bucket, key))
