"""The routes of `loggos erase`."""

from __future__ import annotations

from typing import Final

from loggos.admin.api.calls import AdminCall
from loggos.erasure.messages import Erasure
from loggos.node.api import Route
from loggos.protocols.api.endpoint import Arguments
from loggos.protocols.api.rights import Right


class TopicKey(Arguments, frozen=True):
    """The arguments of the admin API call that erases a record key from a Kafka topic. In JSON, the key is Base64."""

    topic: str
    key: bytes

    def __repr__(self) -> str:
        return f"TopicKey({self.topic!r})"


class FilePath(Arguments, frozen=True):
    """The arguments of an admin API call that names a deleted file: the path that it had, or its path in the trash."""

    path: str


class FileErasure(FilePath, frozen=True):
    """The arguments of the admin API call that erases a deleted file.

    `snapshots_checked` means that the operator knows that no snapshot has the file under another path.
    """

    snapshots_checked: bool = False


class ApplicationName(Arguments, frozen=True):
    """The arguments of the admin API call that erases the topic of an application's logs."""

    name: str


async def erase_key(call: AdminCall, arguments: TopicKey) -> Erasure:
    """Erase a key's values and headers from a compacted topic. The audit lines name the topic, but not the key."""
    topic = arguments.topic
    erasure = await call.node.erasure.erase_key(topic, arguments.key, lambda: call.audit("begin erasing key", topic=topic))
    call.audit("end erasing key", topic=topic, is_complete=erasure.is_complete)
    return erasure


async def find_in_trash(call: AdminCall, arguments: FilePath) -> tuple[str, ...]:
    """Return the paths that erasing a file would delete from the trash."""
    return await call.node.erasure.find_in_trash(arguments.path)


async def erase_file(call: AdminCall, arguments: FileErasure) -> Erasure:
    """Erase the bytes of a deleted file."""
    path = arguments.path
    is_checked = arguments.snapshots_checked
    on_start = lambda: call.audit("begin erasing file", path=path, snapshots_checked=is_checked)
    erasure = await call.node.erasure.erase_file(path, on_start, snapshots_checked=is_checked)
    call.audit("end erasing file", path=path, is_complete=erasure.is_complete)
    return erasure


async def erase_logs(call: AdminCall, arguments: ApplicationName) -> Erasure:
    """Erase the topic of an application's logs. The nodes' own files must be erased first, or they are shipped again."""
    name = arguments.name
    erasure = await call.node.erasure.erase_logs(name, lambda: call.audit("begin erasing logs", application=name))
    call.audit("end erasing logs", application=name, is_complete=erasure.is_complete)
    return erasure


ROUTES: Final = {
    "erase/key": Route(Right.ADMIN, TopicKey, erase_key),
    "erase/find": Route(Right.ADMIN, FilePath, find_in_trash),
    "erase/file": Route(Right.ADMIN, FileErasure, erase_file),
    "erase/logs": Route(Right.ADMIN, ApplicationName, erase_logs),
}
