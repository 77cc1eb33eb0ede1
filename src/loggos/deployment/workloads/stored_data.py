"""Creates an application's buckets, and finds and deletes its data in Loggos's file system and znodes. All functions block.

A bucket is a top-level directory. It belongs to an application, and is deleted with it, only if Loggos created it for that
application and no other workload has ever started with it. The bucket's extended attribute CREATOR records that as "APPLICATION
BUCKET", so the record outlasts the application and is part of backups. Only the nodes can set the attribute. It names the bucket
because it travels with a directory that a user moves or restores to another path.

A *preview* is a temporary application for a branch, with "-preview-" in its name. It is destroyed automatically when it expires.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING

from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.machine.volume_copies import COPIES_FOLDER
from loggos.fleet.managed.names import ARCHIVE_PREFIX
from loggos.fleet.managed.redis.names import ARCHIVE_PREFIX as REDIS_ARCHIVE_PREFIX
from loggos.fleet.managed.registry import DATABASES, archives_of
from loggos.fleet.removal.views import Item
from loggos.fleet.rules.buckets import CREATOR, bucket_problem, is_preview_bucket
from loggos.fleet.state.applications import prefix_of

if TYPE_CHECKING:
    from kazoo.client import KazooClient

    from loggos.client.files.webhdfs import WebHdfs
    from loggos.operations.code_store import StoredArchives


def provide_bucket(store: StoredArchives, bucket: str, application: str, *, must_own: bool = False) -> None:
    """Create a workload's bucket if it is missing, and keep the record of its creator true.

    `application` is "" for a workload outside any application. A bucket that was created for another application is marked as
    shared. With `must_own`, this instead raises LaunchError unless the bucket belongs to `application`.
    """
    is_absent = not store.has_bucket(bucket)
    store.ensure_bucket(bucket)
    own = _encoded(f"{application} {bucket}")
    shared = _encoded("*")  # the record of a bucket that belongs to no application
    # An ordinary application may have a name like a preview's. Its bucket gets no record, because a later preview of that name
    # would delete the bucket on expiry, without any user's consent.
    may_own = bool(application) and ("-preview-" not in application or is_preview_bucket(application, bucket))
    creator = None
    # The file system may not accept a node without TLS as a node. Such a node has not created the bucket either.
    with suppress(PermissionError):
        if is_absent and may_own:
            # This fails if another task has written the record first. A failure is safe: a bucket without a record is never
            # deleted.
            with suppress(OSError):
                _set_creator(store.files, f"/{bucket}", own, flag="CREATE")
        creator = _creator(store.files, f"/{bucket}")
        if not must_own and creator not in (None, own, shared):
            _set_creator(store.files, f"/{bucket}", shared, flag="REPLACE")
    if must_own and creator != own:
        what = f"/{bucket} is not the bucket of {application} alone, and a preview gets no other"
        # Without a record, the error may be temporary: another task may have just created the bucket, and be about to record
        # that.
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
    """Yield an application's database archives (backups), buckets and copies of volumes, each with its path and size.

    `databases` are the names of the databases that the application is known to have or to have had.
    """
    archives = {bucket for name in databases for bucket in archives_of(name)}
    prefixes = (ARCHIVE_PREFIX + prefix_of(application), REDIS_ARCHIVE_PREFIX + prefix_of(application))
    for path, status in list(files.listing("/")):
        name = path.removeprefix("/")
        if name in archives or name.startswith(prefixes):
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
    # `start` is the beginning of the paths of the application's znodes for one kind of database. It is empty if the kind has
    # none.
    for start in filter(None, (kind.znodes(prefix_of(application)) for kind in DATABASES)):
        parent, _, prefix = start.rpartition("/")
        if not znodes.exists(parent):
            continue
        for child in znodes.get_children(parent):
            if child.startswith(prefix):
                znodes.delete(f"{parent}/{child}", recursive=True)
