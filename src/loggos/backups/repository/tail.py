"""The paths of the data that a repository receives between its regular backups, and which of them a prune deletes.

A *repository* is the set of backups in one folder or bucket, and a *prune* deletes the old ones. A backup is a manifest that
lists stored *objects*, and its name sorts by time. Between regular backups, three kinds of files are added:

    backups/TIME-eeeeeeee.json          an *interim* backup, which the cluster takes by itself (backups/offsite/)
    wal/CLUSTER/AFTER.FOLDER.NAME       a WAL segment or timeline history. These files are the *tail* of the backup AFTER.
    files/CLUSTER/AFTER.*               the changes of the cluster's files, which file_tail.py describes

An interim backup also has an empty file in replaced/, which marks backups that a prune does not count. An earlier release that
does not know interim backups thus keeps their objects, and does not take them for regular backups.

CLUSTER is the id of the cluster, which every restore changes. FOLDER identifies a database since its last creation, recovery or
upgrade: it is the inode id of its folder of archived WAL in the cluster, which is never reused. NAME is PostgreSQL's name of the
file. AFTER is the last backup that had begun when the file was archived, so every later backup contains the file.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.backups.messages import BackupError

if TYPE_CHECKING:
    from loggos.backups.repository.repository import Repository

INTERIM_TOKEN: Final = "eeeeeeee"  # ends the name of an interim backup, where a regular one has 8 random hexadecimal digits
# Captures CLUSTER, AFTER (a timestamp and 8 hexadecimal digits), FOLDER and NAME. A dot before AFTER marks an unfinished write.
_PATH: Final = re.compile(r"wal/(\d+)/\.?(\d{8}T[\d.]{10}Z-[0-9a-f]{8})\.(\d+)\.(.+)")


class TailFile(NamedTuple):
    """The parts of a path in wal/."""

    cluster_id: int
    after: str
    folder: int
    name: str

    @property
    def path(self) -> str:
        """The path within the repository."""
        return f"wal/{self.cluster_id}/{self.after}.{self.folder}.{self.name}"


def is_interim(name: str) -> bool:
    """Return whether a backup's name is that of an interim backup."""
    return name.endswith(f"-{INTERIM_TOKEN}")


def tail_files(repository: Repository) -> dict[TailFile, int]:
    """Return the complete files of all tails, with their stored sizes."""
    files = {}
    for path, size in repository.sizes("wal").items():
        file = _parse(path)
        is_unfinished = "/." in path
        if file and not is_unfinished:
            files[file] = size
    return files


def _parse(path: str) -> TailFile | None:
    match = _PATH.fullmatch(path)
    if match is None:
        return None
    cluster_id, after, folder, name = match.groups()
    return TailFile(int(cluster_id), after, int(folder), name)


class Trimming(NamedTuple):
    """What a prune keeps and deletes of the interim backups and tails. It deletes `outdated` in order, before any object."""

    needed: set[str]  # the hashes of the objects that the remaining interim backups use
    outdated: dict[str, int]  # the files to delete, with their sizes in bytes. Manifests and marks count as 0.


def plan_trimming(repository: Repository, kept: Collection[str]) -> Trimming:
    """Return what a prune must keep and delete, given the names of the regular backups that are `kept`.

    An interim backup is outdated once a kept backup is newer. A file of a tail is outdated once every kept backup contains it.
    """
    from loggos.backups.stores.store import StoreError

    needed: set[str] = set()
    outdated = {}
    newest = max(kept)
    for name in filter(is_interim, repository.all_names()):
        if name < newest:
            outdated[f"backups/{name}.json"] = 0
            continue
        try:
            needed.update(piece.sha256 for piece in repository.manifest(name).pieces())
        except StoreError:
            raise
        except BackupError:
            # The manifest is damaged, so no restore can use this backup's objects. A verification reports the damage.
            pass
    outdated |= {f"replaced/{name}": 0 for name in repository.entries("replaced") if is_interim(name) and name < newest}
    for path, size in repository.sizes("wal").items():
        file = _parse(path)
        if file and file.after < min(kept):
            outdated[path] = size
    for path, size in repository.sizes("files").items():
        # A dot before AFTER marks an unfinished write.
        if path.rpartition("/")[2].removeprefix(".") < min(kept):
            outdated[path] = size
    return Trimming(needed, outdated)
