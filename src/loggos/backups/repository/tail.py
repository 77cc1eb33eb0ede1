"""The paths of the data that a repository receives between its regular backups, and which of them a prune deletes.

    backups/TIME-eeeeeeee.json          an *interim* backup, which the cluster takes by itself (backups/offsite/)
    wal/CLUSTER/AFTER.FOLDER.NAME       a WAL segment or timeline history. These files are the *tail* of the backup AFTER.

An interim backup also has a mark in replaced/. A release that does not know interim backups thus keeps its objects, and does not
count it as a backup.

CLUSTER is the id of the cluster, which every restore changes. FOLDER is the inode id of the generation in the archive, which is
never reused. AFTER is the last backup that had begun when the file was in the archive, so every later backup contains the file.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.backups.messages import BackupError

if TYPE_CHECKING:
    from loggos.backups.repository.repository import Repository

INTERIM_TOKEN: Final = "eeeeeeee"  # in place of the random end of a backup's name
_PATH: Final = re.compile(r"wal/(\d+)/\.?(\d{8}T[\d.]{10}Z-[0-9a-f]{8})\.(\d+)\.(.+)")  # a dot begins an unfinished write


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
    """What a prune does about interim backups and tails. It deletes `outdated` in order, before any object."""

    needed: set[str]  # the objects of the interim backups that stay
    outdated: dict[str, int]  # the sizes of files, by path


def plan_trimming(repository: Repository, kept: Collection[str]) -> Trimming:
    """Keep the interim backups after the newest of the `kept` backups, and the tail after the oldest."""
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
            pass  # No restore can use it, and a verification reports it.
    outdated |= {f"replaced/{name}": 0 for name in repository.entries("replaced") if is_interim(name) and name < newest}
    for path, size in repository.sizes("wal").items():
        file = _parse(path)
        if file and file.after < min(kept):
            outdated[path] = size
    return Trimming(needed, outdated)
