"""The names that have a meaning for S3 in a tree of files: those of buckets, and the reserved ones of keys that are not paths.

files/namespace/object_names.py has the table of the reserved names, by which the server stores keys. Clients read them back here.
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
    return plain if not plain or plain in sibling_directories else name
