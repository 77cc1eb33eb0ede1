"""Finds the path route of a request, without I/O.

The target is forwarded as it came, and servers read it differently: some decode "%2F", merge slashes, take a backslash for a
slash, or drop ";parameters". So a path must have the same route in its literal and in its loosest reading. Dot segments, which
clients remove before they send a request (RFC 3986, section 5.2.4), are refused in any spelling.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final
from urllib.parse import unquote_to_bytes

from loggos.proxy.bodies import BadMessageError

_UNUSUAL: Final = re.compile(rb"[%\\;#]|/[/.]")


def longest_prefix(target: bytes, prefixes: Collection[bytes]) -> bytes:
    """Return the longest of `prefixes` that consists of the path's first segments, or b"". Raises BadMessageError."""
    path = target.partition(b"?")[0]
    prefix = _longest(path, prefixes)
    if _UNUSUAL.search(path):
        decoded = unquote_to_bytes(path).replace(b"\\", b"/")
        segments = [name for segment in decoded.split(b"/") if (name := segment.partition(b";")[0])]
        if b"." in segments or b".." in segments or b"#" in path:
            raise BadMessageError("the path has a dot segment or a fragment")
        if _longest(b"/" + b"/".join(segments), prefixes) != prefix:
            raise BadMessageError("the path has another route once it is decoded")
    return prefix


def _longest(path: bytes, prefixes: Collection[bytes]) -> bytes:
    found = b""
    for prefix in prefixes:
        end = len(prefix)
        if end > len(found) and path.startswith(prefix) and path[end : end + 1] in (b"", b"/"):
            found = prefix
    return found
