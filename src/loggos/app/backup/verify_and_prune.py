"""Verifies the backups in a repository, and deletes old ones. Neither needs the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from loggos.app.backup.manifest import Manifest
from loggos.app.backup.messages import BackupError
from loggos.app.backup.repository import Repository, RepositoryLock, object_path
from loggos.base.errors import ConfigError

Progress = Callable[[str, int, int], None]  # receives the name of a step, the bytes that it has done, and its estimated total


def no_progress(step: str, done_bytes: int, total_bytes: int) -> None:
    """A progress callback that shows nothing."""


class Verifier:
    """Reads the objects of backups and checks their checksums. An object that several backups share is read once."""

    def __init__(self, repository: Repository, progress: Progress = no_progress) -> None:
        self._repository = repository
        self._progress = progress
        self._results: dict[str, str] = {}  # by SHA-256: what is wrong with the object, or ""

    def problems(self, manifest: Manifest) -> list[str]:
        """Return one line for each object of the backup that is missing or damaged."""
        problems: dict[str, None] = {}
        done_bytes = 0
        total_bytes = manifest.size
        for piece in manifest.pieces():
            if piece.sha256 not in self._results:
                try:
                    self._repository.read_piece(piece)
                    self._results[piece.sha256] = ""
                except BackupError as error:
                    self._results[piece.sha256] = str(error)
            if self._results[piece.sha256]:
                problems[self._results[piece.sha256]] = None
            done_bytes += piece.size
            self._progress(f"verifying {manifest.name}", done_bytes, total_bytes)
        return list(problems)

    def check(self, names: Iterable[str]) -> dict[str, list[str]]:
        """Return the problems of each named backup, including a damaged manifest. The list of an intact backup is empty.

        A backup that a prune deletes meanwhile is left out.
        """
        before = self._repository.names()
        found = {}
        for name in names:
            try:
                found[name] = self.problems(self._repository.manifest(name))
            except BackupError as error:
                found[name] = [str(error)]
        pruned = set(before).difference(self._repository.names())
        return {name: problems for name, problems in found.items() if name not in pruned}


class Pruned(NamedTuple):
    """The result of deleting old backups: the names of those that were kept and removed, and the number of bytes freed."""

    kept: list[str]
    removed: list[str]
    freed_bytes: int


def prune(repository: Repository, keep: int, *, is_dry_run: bool = False) -> Pruned:
    """Delete all backups except the newest `keep`, and all stored data that those do not need. Return what was removed.

    Raises BackupError, before anything is deleted, while a backup is running or if a backup to keep lacks some of its data.
    With `is_dry_run` it only reads, and takes no lock.
    """
    if keep < 1:
        raise ConfigError(f"--keep {keep}: keep at least one backup")
    repository.existing_names()  # so that no lock is written to a mistyped URL
    if is_dry_run:
        return _plan(repository, keep, lambda: None)[0]
    with RepositoryLock(repository, "prune") as lock:
        pruned, unused = _plan(repository, keep, lock.refresh)
        # Manifests go first, so that an interrupted prune leaves no backup that lacks objects.
        manifests = [f"backups/{name}.json" for name in pruned.removed]
        for path in (*manifests, *unused, *repository.unfinished_objects()):
            lock.refresh()
            lock.check()  # a backup whose clock is ahead may have deleted the lock, and may rely on this object
            repository.remove(path)
    return pruned


def _plan(repository: Repository, keep: int, on_progress: Callable[[], None]) -> tuple[Pruned, list[str]]:
    """Return the result that a prune would have, and the paths of the objects that the newest `keep` backups do not need."""
    names = repository.existing_names()
    sizes = repository.object_sizes()
    unused = dict(sizes)
    for name in names[-keep:]:
        for piece in _manifest_to_keep(repository, name, sizes).pieces():
            unused.pop(piece.sha256, None)
        on_progress()
    return Pruned(names[-keep:], names[:-keep], sum(unused.values())), list(map(object_path, unused))


def _manifest_to_keep(repository: Repository, name: str, sizes: dict[str, int]) -> Manifest:
    """Return the manifest of a backup that a prune is to keep. `sizes` has the size of each stored object, by its SHA-256.

    Raises BackupError if the backup is damaged or lacks an object, because an older backup may then be the last good one.
    """
    advice = f"nothing was deleted. If the backup is damaged for good, delete backups/{name}.json, and take another one"
    try:
        manifest = repository.manifest(name)
    except BackupError as error:
        raise BackupError(f"{error}; {advice}") from None
    for piece in manifest.pieces():
        if sizes.get(piece.sha256) != piece.size:
            raise BackupError(f"backup {name} lacks {object_path(piece.sha256)}; {advice}")
    return manifest
