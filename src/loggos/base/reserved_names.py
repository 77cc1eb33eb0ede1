"""The names that have a meaning for S3 in the tree of files: valid names of buckets, and the names that are reserved for keys.

Some S3 keys cannot be stored as paths, so the server stores them under reserved names. A key with an empty component, such as
`a//b`, gets a directory named EMPTY. An object whose key is also a directory, such as `a` beside `a/b`, gets the suffix OBJECT.

files/namespace/object_names.py has the whole table. This module lets clients turn such names back into keys.
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final

BUCKET_NAME: Final = re.compile(r"(?!webhdfs\Z|\d+\.\d+\.\d+\.\d+\Z|.*(\.\.|\.-|-\.))[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
STEM: Final = ".loggos-"
OBJECT: Final = f"{STEM}object"
EMPTY: Final = f"{STEM}empty"


def key_component(name: str, is_directory: bool, sibling_directories: Container[str]) -> str:
    """Return the component of an S3 key for which a directory entry stands. For an ordinary entry, that is its name."""
    if is_directory:
        return "" if name == EMPTY else name
    plain = name.removesuffix(OBJECT)
    has_reserved_suffix = not plain or plain in sibling_directories  # Otherwise the suffix is a part of the key.
    return plain if has_reserved_suffix else name
