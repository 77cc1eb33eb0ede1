"""Maps buckets and keys to paths. A key is never rewritten: one that does not fit the tree is rejected."""

from __future__ import annotations

import re
from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import KEY_BYTES_MAX, NAME_BYTES_MAX, PATH_DEPTH_MAX
from loggos.files.namespace import paths

_BUCKET: Final = re.compile(r"(?!webhdfs\Z|\d+\.\d+\.\d+\.\d+\Z|.*(\.\.|\.-|-\.))[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
_CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_TEMPORARY: Final = re.compile(r"\.loggos-[0-9a-f]{24}\._COPYING_")  # see client/files/atomic_write.py


def is_bucket_name(name: str) -> bool:
    """Return whether a top-level directory with this name is a bucket."""
    return _BUCKET.fullmatch(name) is not None


def is_temporary(name: str) -> bool:
    """Return whether this is the name of an unfinished write through `loggos://`, which S3 hides."""
    return _TEMPORARY.fullmatch(name) is not None


def has_illegal_character(text: str) -> bool:
    """Return whether the text has a character that no file name may have."""
    return _CONTROL.search(text) is not None


def bucket_path(bucket: str) -> str:
    """Return the path of a bucket. Raises FilesError if no bucket can have this name."""
    if not is_bucket_name(bucket):
        rule = "use 3 to 63 lower-case letters, digits, dots and hyphens, and neither an IP address nor `webhdfs`"
        raise FilesError(ErrorKind.BUCKET_NAME, f"{bucket[:80]!r} is not a valid bucket name: {rule}")
    return f"/{bucket}"


def key_problem(key: str) -> str:
    """Return why a key does not fit the tree, or "" if it does."""
    if has_illegal_character(key):
        return "it has a control character or invalid UTF-8"
    names = key.removesuffix("/").split("/")
    for name in names:
        if name in ("", ".", ".."):
            return "it starts with a slash, or has `//`, `.` or `..` as a component"
        if name == paths.SNAPSHOTS or is_temporary(name):
            return f"the name {name} is reserved"
        if len(name.encode()) > NAME_BYTES_MAX:
            return f"it has more than {NAME_BYTES_MAX} bytes between two slashes"
    return f"it has more than {PATH_DEPTH_MAX - 1} components" if len(names) >= PATH_DEPTH_MAX else ""


def key_path(bucket: str, key: str) -> str:
    """Return the path by which log commands name an object, which keeps a marker's final slash. Raises FilesError."""
    if problem := key_problem(key):
        raise FilesError(ErrorKind.PATH, f"The key {key[:200]!r} cannot be the path of a file, since {problem}: use another key")
    return f"{bucket_path(bucket)}/{key}"


def new_key_path(bucket: str, key: str) -> str:
    """Return `key_path` for an object that is being written. Longer keys, which other protocols can create, stay readable."""
    if len(key.encode(errors="replace")) > KEY_BYTES_MAX:
        raise FilesError(ErrorKind.LONG_KEY, f"The key has more than {KEY_BYTES_MAX} bytes: use a shorter one")
    return key_path(bucket, key)


def object_path(bucket: str, key: str) -> str:
    """Return the path of an object's file or directory. Raises FilesError if the key does not fit the tree."""
    return key_path(bucket, key).removesuffix("/")
