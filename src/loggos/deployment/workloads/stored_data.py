"""Finds and deletes what Loggos files and the znodes hold for an application. All functions block.

A bucket belongs to an application only if Loggos created it for that application, and no other workload has ever started with it.
An extended attribute records that, so it outlasts the application's rows and is part of backups. Only the nodes can set it.
It also names the bucket, because it travels with a directory that a user moves or restores to another path.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.machine.volume_copies import COPIES_FOLDER
from loggos.fleet.managed.names import ARCHIVE_PREFIX
from loggos.fleet.managed.postgres.names import archive_bucket
from loggos.fleet.managed.registry import DATABASES
from loggos.fleet.removal.views import Item
from loggos.fleet.rules.buckets import CREATOR, bucket_problem, is_preview_bucket
from loggos.fleet.state.applications import prefix_of

if TYPE_CHECKING:
    from kazoo.client import KazooClient

    from loggos.client.files.webhdfs import WebHdfs
    from loggos.operations.code_store import StoredArchives


def provide_bucket(store: StoredArchives, bucket: str, application: str, *, must_own: bool = False) -> None:
    """Create a bucket for a workload of an application, or of none for "", and keep the record of its creator true.

    With `must_own`, this raises LaunchError unless the bucket belongs to the application.
    """
    is_absent = not store.has_bucket(bucket)
    store.ensure_bucket(bucket)
    own = _encoded(f"{application} {bucket}")
    shared = _encoded("*")  # the record of a bucket that belongs to no application
    # A later preview of this name expires without a user, and must not take the bucket of an ordinary application with it.
    may_own = bool(application) and ("-preview-" not in application or is_preview_bucket(application, bucket))
    creator = None
    with suppress(PermissionError):  # a node without TLS may not be believed; it has then created no bucket either
        if is_absent and may_own:
            with suppress(OSError):  # another task was first. A bucket without the record is only kept
                _set_creator(store.files, f"/{bucket}", own, flag="CREATE")
        creator = _creator(store.files, f"/{bucket}")
        if not must_own and creator not in (None, own, shared):
            _set_creator(store.files, f"/{bucket}", shared, flag="REPLACE")
    if must_own and creator != own:
        what = f"/{bucket} is not the bucket of {application} alone, and a preview gets no other"
        # Another of its tasks may have created it a moment ago, and be about to record that.
        raise LaunchError(f"{what}: rename the branch, or have that directory moved", is_passing=creator is None)


def _encoded(text: str) -> str:
    """Return a text as WebHDFS writes the value of an extended attribute in hexadecimal."""
    return f"0x{text.encode().hex()}"


def _set_creator(files: WebHdfs, path: str, value: str, *, flag: str) -> None:
    files.set("SETXATTR", path, flag=flag, **{"xattr.name": CREATOR, "xattr.value": value})


def _creator(files: WebHdfs, path: str) -> str | None:
    """Return the encoded record of a bucket's creator, or None if it has none."""
    attributes = files.get("GETXATTRS", path, encoding="HEX")
    return next((attribute["value"] for attribute in attributes if attribute["name"] == CREATOR), None)


def stored_items(files: WebHdfs, application: str, databases: Collection[str]) -> Iterator[Item]:
    """Yield an application's archives, buckets and copies of volumes, by their paths. `databases` are those that are known."""
    archives = {archive_bucket(name) for name in databases}
    for path, status in list(files.listing("/")):
        name = path.removeprefix("/")
        if name in archives or name.startswith(ARCHIVE_PREFIX + prefix_of(application)):
            yield Item("archive", path, size_of(files, path))
        elif status["type"] == "DIRECTORY" and not bucket_problem(name):
            with suppress(FileNotFoundError):
                if _creator(files, path) == _encoded(f"{application} {name}"):
                    yield Item("bucket", path, size_of(files, path))
    if not files.look(COPIES_FOLDER):
        return
    for path, status in files.listing(COPIES_FOLDER):
        if path.startswith(f"{COPIES_FOLDER}/{prefix_of(application)}"):
            yield Item("volume's copy", path, status["length"])


def size_of(files: WebHdfs, path: str) -> int | None:
    """Return the bytes in a directory, or None if it does not exist."""
    try:
        return int(files.get("GETCONTENTSUMMARY", path)["length"])
    except FileNotFoundError:
        return None


def delete_znodes(znodes: KazooClient, application: str) -> None:
    """Delete the znodes of an application's databases. Raises KazooException unless they are gone."""
    for start in filter(None, (kind.znodes(prefix_of(application)) for kind in DATABASES)):
        parent, _, prefix = start.rpartition("/")
        if not znodes.exists(parent):
            continue
        for child in znodes.get_children(parent):
            if child.startswith(prefix):
                znodes.delete(f"{parent}/{child}", recursive=True)
