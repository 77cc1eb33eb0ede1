"""Verifies the backups in a repository, and deletes old ones. Neither needs the cluster."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from datetime import date, timedelta
from typing import Final, NamedTuple

from loggos.backups.messages import BackupError
from loggos.backups.repository.lines import NAME, time_ms
from loggos.backups.repository.manifest import Manifest, Piece
from loggos.backups.repository.omissions import ALL_WORKLOADS
from loggos.backups.repository.repository import Repository, object_path
from loggos.backups.repository.repository_lock import RepositoryLock
from loggos.backups.repository.tail import Trimming, plan_trimming
from loggos.backups.stores.store import DeleteDeniedError, StoreError
from loggos.backups.stores.transfers import in_order
from loggos.base.errors import ConfigError

# A backup that is kept beyond `keep` may stay for ever, so the WAL that has followed it is kept only for so long.
_SPARED_TAIL: Final = timedelta(days=30)

Progress = Callable[[str, int, int], None]  # receives the name of a step, the bytes that it has done, and its estimated total


def no_progress(step: str, done_bytes: int, total_bytes: int) -> None:
    """A progress callback that shows nothing."""


class Verifier:
    """Reads the objects of backups and checks their checksums. An object that several backups share is read once.

    Its methods raise StoreError if the store fails, because that leaves open whether a backup is intact.
    """

    def __init__(self, repository: Repository, progress: Progress = no_progress) -> None:
        self._repository = repository
        self._progress = progress
        self._results: dict[str, str] = {}  # by SHA-256: what is wrong with the object, or ""

    def problems(self, manifest: Manifest) -> list[str]:
        """Return one line for each object of the backup that is missing or damaged."""
        problems: dict[str, None] = {}
        done_bytes = 0
        total_bytes = manifest.size
        unread = {piece.sha256: piece for piece in manifest.pieces() if piece.sha256 not in self._results}
        results = in_order(self._problem, unread.values(), lambda piece: piece.size)
        for piece in manifest.pieces():
            if piece.sha256 not in self._results:
                self._results[piece.sha256] = next(results)
            if self._results[piece.sha256]:
                problems[self._results[piece.sha256]] = None
            done_bytes += piece.size
            self._progress(f"verifying {manifest.name}", done_bytes, total_bytes)
        return list(problems)

    def _problem(self, piece: Piece) -> str:
        for _ in range(2):  # the first copy may have been damaged on its way
            try:
                self._repository.read_piece(piece)
                return ""
            except StoreError:
                raise
            except BackupError as error:
                problem = str(error)
        return problem

    def check(self, names: Iterable[str]) -> dict[str, list[str]]:
        """Return the problems of each named backup, including a damaged manifest. The list of an intact backup is empty.

        A backup that a prune deletes meanwhile is left out.
        """
        self._repository.check_passphrase()  # or a wrong one would look like damage
        before = self._repository.names()
        found = {}
        for name in names:
            try:
                found[name] = self.problems(self._repository.manifest(name))
            except StoreError:
                raise
            except BackupError as error:
                found[name] = [str(error)]
        pruned = set(before).difference(self._repository.names())
        return {name: problems for name, problems in found.items() if name not in pruned}


class Pruned(NamedTuple):
    """The result of deleting old backups: the names of those that were kept and removed, and the number of bytes freed."""

    kept: list[str]
    removed: list[str]
    freed_bytes: int


def prune(
    repository: Repository,
    keep: int,
    *,
    also_keep: Collection[str] = (),
    since_ms: int = 0,
    is_dry_run: bool = False,
    progress: Progress = no_progress,
) -> Pruned:
    """Delete all backups except the newest `keep` and those named in `also_keep`, and all data that these do not need.

    Raises BackupError, before anything is deleted, while a backup is running or if a backup to keep lacks some of its data.
    A backup that a repair has replaced does not count toward `keep`. For each database and volume, the last backup that has
    saved it stays, and so does the last verified one that has.
    The last verified backup is deleted only after the newest one has passed a verification.
    Nothing that is older than `since_ms` is deleted. Displaced backups (lines.py) are deleted by age, but do not count.
    Raises DeleteDeniedError if the credentials may not delete. With `is_dry_run` it only reads, and takes no lock.
    """
    if keep < 1:
        raise ConfigError(f"--keep {keep}: keep at least one backup")
    repository.existing_names()  # so that no lock is written to a mistyped URL
    repository.check_passphrase()
    if is_dry_run:
        return _plan(repository, keep, also_keep, since_ms, lambda: None).result
    with RepositoryLock(repository, "prune", on_wait=lambda notice: progress(notice, 0, 0)) as lock:

        def keep_alive() -> None:
            lock.refresh()
            progress("preparing", 0, 0)

        lock.delete_ended()
        # Plan under the lock. A backup that completed after the plan could rely on objects that it lists as unused.
        pruned, unused, successor = _plan(repository, keep, also_keep, since_ms, keep_alive)
        # `_plan` compares only sizes, so all the backups to keep may be damaged, and a verified one the last that restores.
        if successor:
            _verify_successor(repository, lock, successor, progress)
        repository.sync("backups")  # a backup that was killed may not have synced the manifest that replaces the others
        # Mark before deleting, or after an interruption `Repository.lost` would report the deleted backups as lost.
        with suppress(StoreError):  # a full disk may have no room for the mark's directory until the end
            _mark_pruned(repository, pruned)
        # Manifests go before objects, so that an interruption leaves unused objects, and never a backup without its data.
        for name in pruned.removed:
            _delete(repository, lock, f"backups/{name}.json")
            keep_alive()
        repository.sync("backups")  # or a power loss could bring back a manifest whose objects are gone
        done_bytes = 0
        for path in (*unused, *repository.unfinished_objects()):
            _delete(repository, lock, path)
            done_bytes += unused.get(path, 0)
            progress("pruning", done_bytes, pruned.freed_bytes)
        _mark_pruned(repository, pruned)
        for path in _outdated_marks(repository, pruned.kept):
            _delete(repository, lock, path)
    return pruned


def _mark_pruned(repository: Repository, pruned: Pruned) -> None:
    if pruned.removed:
        repository.mark("pruned", min(name for name in pruned.kept if name > pruned.removed[-1]))


def _outdated_marks(repository: Repository, kept: list[str]) -> list[str]:
    return [
        *(f"verified/{name}" for name in repository.marked("verified").difference(kept)),
        *(f"replaced/{name}" for name in repository.marked("replaced").difference(kept)),
        *(f"drilled/{mark}" for mark in repository.entries("drilled") if mark.rpartition(".")[0] not in kept),
        *(f"pruned/{name}" for name in sorted(repository.marked("pruned"))[:-1]),
        *(entry.path for entry in repository.lines().outdated()),
    ]


def _verify_successor(repository: Repository, lock: RepositoryLock, name: str, progress: Progress) -> None:
    def on_progress(step: str, done_bytes: int, total_bytes: int) -> None:
        lock.refresh()
        progress(step, done_bytes, total_bytes)

    if problems := Verifier(repository, on_progress).problems(repository.manifest(name)):
        raise BackupError(
            f"backup {name} cannot be restored: {problems[0]}; nothing was deleted, so that the last verified backup stays. "
            "Take another one with --full, and prune again"
        )
    repository.mark("verified", name)


def _delete(repository: Repository, lock: RepositoryLock, path: str) -> None:
    lock.refresh()
    lock.check()  # a backup whose clock is ahead may have deleted the lock, and may rely on this object
    try:
        repository.remove(path)
    except DeleteDeniedError as error:
        raise DeleteDeniedError(f"{error}. Prune with credentials that may delete; backups work without them") from None


class _Plan(NamedTuple):
    result: Pruned
    unused: dict[str, int]  # the sizes of the objects to delete, by path
    successor: str  # the backup that must pass a verification first, or ""


def _plan(repository: Repository, keep: int, also_keep: Collection[str], since_ms: int, on_progress: Callable[[], None]) -> _Plan:
    """Plan a prune as if the newest backup were verified. If a deletion relies on that, the plan asks for the verification."""
    names = repository.existing_names()
    # A backup and its repair count once, or each repair would push an older backup out.
    counted = sorted(set(names) - repository.marked("replaced"))
    first_kept = counted[-keep] if len(counted) >= keep else ""
    sizes = repository.object_sizes()
    newest = (counted or names)[-1]
    marked = repository.marked("verified").intersection(names)
    verified = marked.intersection(counted)

    def last_copies(candidates: Collection[str]) -> set[str]:
        return set(_last_copies(_whole_manifests(repository, candidates, sizes, on_progress)))

    # A replaced or unverified backup may be intact or not, so one that is more certain stays beside it.
    spared = {*also_keep, *last_copies(names), *last_copies(counted), *last_copies({*verified, newest})}
    inherited = [name for name in names if time_ms(name) < since_ms]
    spared.update(inherited)
    last_verified = {*last_copies(verified), max(verified or marked, default="")}
    removed = [name for name in names if name < first_kept and name not in spared]
    kept = sorted(set(names).difference(removed))
    unused = dict(sizes)
    for name in kept:
        for piece in _manifest_to_keep(repository, name, sizes).pieces():
            unused.pop(piece.sha256, None)
        on_progress()
    since = f"{date.fromisoformat(kept[-1][:8]) - _SPARED_TAIL:%Y%m%d}"
    followed = [name for name in kept if name >= min(first_kept, since)]
    trimming = plan_trimming(repository, [name for name in followed if name not in inherited] or followed)
    if inherited:
        trimming = _sparing(trimming, since_ms, plan_trimming(repository, inherited).needed)
    trimming = _with_displaced(repository, trimming, first_kept)
    # The manifests in `outdated` must be deleted before their objects.
    by_path = trimming.outdated | {object_path(sha256): size for sha256, size in unused.items() if sha256 not in trimming.needed}
    return _Plan(Pruned(kept, removed, sum(by_path.values())), by_path, "" if last_verified.isdisjoint(removed) else newest)


def _sparing(trimming: Trimming, since_ms: int, needed: set[str]) -> Trimming:
    """Return the trimming without the files that belong to a backup from before `since_ms`, whose objects are `needed`."""
    earlier = {path for path in trimming.outdated for name in NAME.findall(path) if time_ms(name) < since_ms}
    return Trimming(trimming.needed | needed, {path: size for path, size in trimming.outdated.items() if path not in earlier})


def _with_displaced(repository: Repository, trimming: Trimming, first_kept: str) -> Trimming:
    """Return the trimming with the displaced backups. Those from `first_kept` on stay, in case they are the wanted ones."""
    needed = set(trimming.needed)
    outdated = dict(trimming.outdated)
    for name in repository.lines().displaced():
        if name < first_kept:
            outdated[f"backups/{name}.json"] = 0
            continue
        try:
            needed.update(piece.sha256 for piece in repository.manifest(name).pieces())
        except StoreError:
            raise
        except BackupError:
            pass  # a copy's damaged backup must not stop the original's prunes
    return Trimming(needed, outdated)


def _last_copies(manifests: Iterator[Manifest]) -> Iterator[str]:
    """Yield for each workload the name of the newest backup that has saved it. `manifests` has the newest first."""
    workloads = {ALL_WORKLOADS}
    while workloads:
        manifest = next(manifests, None)
        if not manifest:
            return
        unsaved = set(manifest.unsaved)
        if ALL_WORKLOADS not in unsaved and workloads - unsaved:
            yield manifest.name
            workloads = unsaved if ALL_WORKLOADS in workloads else workloads & unsaved


def _whole_manifests(
    repository: Repository, names: Collection[str], sizes: dict[str, int], on_progress: Callable[[], None]
) -> Iterator[Manifest]:
    """Yield the manifests of the backups that have all their objects, the newest first."""
    for name in sorted(names, reverse=True):
        on_progress()
        try:
            yield _manifest_to_keep(repository, name, sizes)
        except StoreError:
            raise
        except BackupError:
            pass  # a damaged backup is not worth keeping


def _manifest_to_keep(repository: Repository, name: str, sizes: dict[str, int]) -> Manifest:
    """Return the manifest of a backup that a prune is to keep. `sizes` has the size of each stored object, by its SHA-256.

    Raises BackupError if the backup is damaged or lacks an object, because an older backup may then be the last good one.
    """
    advice = f"nothing was deleted. If the backup is damaged for good, delete backups/{name}.json, and take another one"
    try:
        manifest = repository.manifest(name)
    except StoreError:
        raise
    except BackupError as error:
        raise BackupError(f"{error}; {advice}") from None
    for piece in manifest.pieces():
        if sizes.get(piece.sha256) != piece.size:
            raise BackupError(f"backup {name} lacks {object_path(piece.sha256)}; {advice}")
    return manifest
