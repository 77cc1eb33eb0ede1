"""Checks of znode paths, values and the results of a multi, and pipelined requests for many znodes."""

from __future__ import annotations

import posixpath
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from kazoo import exceptions
from kazoo.client import KazooClient
from kazoo.exceptions import KazooException, RolledBackError, RuntimeInconsistency

from loggos.base.errors import ConfigError
from loggos.base.limits import VALUE_BYTES_MAX

_CONTROL_OR_UNDECODABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
PIPELINED_MAX: Final = 200  # requests in flight, well below the 1,000 at which ZooKeeper throttles

Walked = tuple[str, int, Any]  # a znode's path, depth and Stat


def check_path(path: str) -> None:
    """Raise ConfigError unless the path is absolute, valid UTF-8, and free of control characters, `.` and `..`."""
    if not path.startswith("/") or _CONTROL_OR_UNDECODABLE.search(path) or {".", ".."} & set(path.split("/")):
        raise ConfigError(f"{path!r} is not a znode path: write an absolute path without . and .., such as /app/config")


def pipelined(send: Callable[[str], Any], paths: Iterable[str]) -> Iterator[tuple[str, Any]]:
    """Yield each path with the pending result of kazoo's asynchronous method `send`, while later requests are in flight.

    The server handles the requests in the order of the paths.
    """
    pending = deque[tuple[str, Any]]()
    for path in paths:
        pending.append((path, send(path)))
        if len(pending) == PIPELINED_MAX:
            yield pending.popleft()
    yield from pending


def walk(client: KazooClient, root: str, depth_max: int | None = None, timeout_s: float | None = None) -> Iterator[Walked]:
    """Yield the path, depth and Stat of each znode of a subtree, level by level. Znodes that vanish are skipped.

    The Stat of a znode that may not be read is None.
    """
    level = [root]
    depth = 0
    while level:
        below = []
        for path, reply in pipelined(lambda each: client.get_children_async(each, include_data=True), level):
            try:
                children, stat = reply.get(timeout=timeout_s)
            except (exceptions.NoNodeError, exceptions.NoAuthError) as error:
                if depth == 0:
                    raise
                if isinstance(error, exceptions.NoAuthError):
                    yield path, depth, None
                continue
            yield path, depth, stat
            if depth != depth_max:
                below += [posixpath.join(path, child) for child in sorted(children)]
        level = below
        depth += 1


def in_tree_order(found: Iterable[Walked]) -> list[Walked]:
    """Sort the results of `walk` so that each znode is followed by its subtree."""
    return sorted(found, key=lambda each: each[0].rstrip("/").split("/"))


def delete_descendants(client: KazooClient, root: str) -> int:
    """Delete all znodes below `root`, children first, and return their number. After an error, only some are deleted."""
    descendants = [path for path, depth, _ in walk(client, root) if depth]
    deleted = 0
    for _, reply in pipelined(client.delete_async, reversed(descendants)):
        with suppress(exceptions.NoNodeError):
            reply.get()
            deleted += 1
    return deleted


def check_value(data: bytes) -> bytes:
    """Return `data`. Raises ConfigError if it is too large for a znode."""
    if len(data) > VALUE_BYTES_MAX:
        raise ConfigError(f"the value is larger than {VALUE_BYTES_MAX:,} bytes: store large data with `loggos fs put`")
    return data


def first_failure(results: list[Any]) -> tuple[int, KazooException] | None:
    """Return the index and error of the operation that made a multi fail, or None if the multi succeeded."""
    for position, result in enumerate(results):
        if isinstance(result, KazooException) and not isinstance(result, RolledBackError | RuntimeInconsistency):
            return position, result
    return None
