"""The trash, as in Hadoop. Clients delete by renaming into /user/NAME/.Trash/Current.

Once an hour, or once per trash interval if that is shorter, Current is renamed to a checkpoint that is named by the time in UTC.
Checkpoints older than the interval are deleted.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from loggos.base.polling import seconds_until_multiple
from loggos.files.commands import Caller, Delete, Rename, UserChange
from loggos.files.context import paced
from loggos.files.namespace import traversal
from loggos.files.namespace.inodes import Directory
from loggos.files.namespace.tree import InodeTree
from loggos.files.service import FileService

_CHECKPOINT: Final = "%y%m%d%H%M%S"
_CHECKPOINT_MINUTES: Final = 60


def home(user: str) -> str:
    """Return a user's home directory."""
    return f"/user/{user}"


def root(user: str) -> str:
    """Return a user's trash directory."""
    return f"{home(user)}/.Trash"


def users(tree: InodeTree) -> Iterator[str]:
    """Yield the name of each user who has a home directory in /user."""
    homes = tree.resolve(["user"]).node
    if isinstance(homes, Directory):
        yield from (user for user, _ in traversal.children(tree, homes))


def roots(tree: InodeTree, user_names: Iterable[str]) -> Iterator[tuple[str, Directory]]:
    """Yield the path and inode of the trash directory of each of these users that has one."""
    for user in user_names:
        trash = tree.resolve(["user", user, ".Trash"]).node
        if isinstance(trash, Directory):
            yield root(user), trash


def due_changes(tree: InodeTree, by: Caller, now_ms: int, minutes: int) -> Iterator[UserChange]:
    """Yield the renames and deletes that empty each user's trash as Hadoop does.

    .Trash/Current is renamed to a timestamped checkpoint, and checkpoints that are at least `minutes` old are deleted.
    """
    now = datetime.fromtimestamp(now_ms // 1000, UTC)
    for path, trash in roots(tree, users(tree)):
        for name, _ in traversal.children(tree, trash):
            if name == "Current":
                yield Rename(by, f"{path}/{name}", f"{path}/{now.strftime(_CHECKPOINT)}")
            stamp = name.partition("-")[0]  # Hadoop appends a number to checkpoints of the same second.
            with suppress(ValueError):
                age = now - datetime.strptime(stamp, _CHECKPOINT).replace(tzinfo=UTC)
                if len(stamp) == len(_CHECKPOINT) and age.total_seconds() >= minutes * 60:
                    yield Delete(by, f"{path}/{name}", recursive=True)


async def run_emptier(files: FileService) -> None:
    """Periodically checkpoint each user's trash and delete old checkpoints. Returns at once if the trash is disabled.

    Only the live data node with the lowest id does this work.
    """
    while minutes := files.context.section.trash_minutes:
        await asyncio.sleep(seconds_until_multiple(files.env.clock.wall_ms(), 60 * min(minutes, _CHECKPOINT_MINUTES)))
        if files.has_joined.is_set() and files.is_first_live_node:
            async for change in paced(due_changes(files.machine.tree, files.superuser, files.env.clock.wall_ms(), minutes)):
                await files.sender.send(change)
