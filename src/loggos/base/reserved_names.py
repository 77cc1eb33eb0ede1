"""The rules for names that the cluster's S3 interface shares with its clients: valid buckets, and reserved file names.

The cluster stores S3 objects as files in a tree of directories. Some keys are not valid paths, and are stored under reserved
names. `key_component` lets a client that lists the files turn such names back into keys.

| key                             | file                |
|---------------------------------|---------------------|
| `a`, while `a` is a directory   | `a.loggos-object`   |
| `a/`, with content              | `a/.loggos-object`  |
| `a//b`                          | `a/.loggos-empty/b` |
"""

from __future__ import annotations

import re
from collections.abc import Container
from typing import Final

# S3's rule: 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at each end. The lookahead excludes
# "webhdfs" (the URL prefix of the WebHDFS API), IPv4 addresses, and a dot next to another dot or a hyphen.
BUCKET_NAME: Final = re.compile(r"(?!webhdfs\Z|\d+\.\d+\.\d+\.\d+\Z|.*(\.\.|\.-|-\.))[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
STEM: Final = ".loggos-"  # begins every reserved name
OBJECT: Final = f"{STEM}object"  # the suffix of an object whose key is also a directory
EMPTY: Final = f"{STEM}empty"  # the name of a directory that stands for an empty component of a key


def key_component(name: str, is_directory: bool, sibling_directories: Container[str]) -> str:
    """Return the component of an S3 key for which a directory entry stands. For an ordinary entry, that is its name.

    `sibling_directories` has the names of the directories in the same parent as the entry.
    """
    if is_directory:
        return "" if name == EMPTY else name
    plain = name.removesuffix(OBJECT)
    # The suffix is reserved only as a whole name, or beside a directory of the plain name. Otherwise it is a part of the key.
    has_reserved_suffix = not plain or plain in sibling_directories
    return plain if has_reserved_suffix else name
