"""Checks of znode paths and values, and a walk of a subtree, for the command line and the console."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from kazoo import exceptions
from kazoo.client import KazooClient

from loggos.base.errors import ConfigError

VALUE_BYTES_MAX: Final = 1_000_000  # servers close the connection on a request above 1 MiB
_CONTROL_OR_UNDECODABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def check_path(path: str) -> None:
    """Raise ConfigError unless the path is absolute, valid UTF-8, and free of control characters, `.` and `..`."""
    if not path.startswith("/") or _CONTROL_OR_UNDECODABLE.search(path) or {".", ".."} & set(path.split("/")):
        raise ConfigError(f"{path!r} is not a znode path: write an absolute path without . and .., such as /app/config")


def walk(
    client: KazooClient, root: str, depth_max: int | None = None, timeout_s: float | None = None
) -> Iterator[tuple[str, int, bool]]:
    """Yield the path, depth and readability of each znode of a subtree, parents first. Znodes that vanish are skipped."""
    stack = [(root, 0)]
    while stack:
        path, depth = stack.pop()
        try:
            children = client.get_children_async(path).get(timeout=timeout_s)
        except (exceptions.NoNodeError, exceptions.NoAuthError) as error:
            if depth == 0:
                raise
            if isinstance(error, exceptions.NoAuthError):
                yield path, depth, False
            continue
        yield path, depth, True
        if depth != depth_max:
            stack += [(posixpath.join(path, child), depth + 1) for child in sorted(children, reverse=True)]


def check_value(data: bytes) -> bytes:
    """Return `data`. Raises ConfigError if it is too large for a znode."""
    if len(data) > VALUE_BYTES_MAX:
        raise ConfigError(f"the value is larger than {VALUE_BYTES_MAX:,} bytes: store large data with `loggos fs put`")
    return data
