"""Checks that a cluster may write to a store which it shares with its original or its copies (protocols/succession.py).

Every backup and every prune of a schedule begins with this check, and so does shipping every few minutes. An idle cluster makes
no check.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from loggos.backups.messages import BackupError
from loggos.backups.repository.lines import Lines
from loggos.backups.repository.repository import Repository
from loggos.protocols.cluster_probe import living_node
from loggos.protocols.succession import TAKE_OVER_COMMAND, Origin, Original

TAIL_FOLDERS: Final = ("wal", "files")  # each has a folder for each cluster id, with what was shipped between backups
# For this long after its restore, a copy also probes the original's nodes and counts the original's shipped files. An original
# that outlives this time shows by its own backups, and the addresses of a lost one will belong to strangers.
WATCH_MS: Final = 7 * 24 * 3_600_000


class OutrankedError(BackupError):
    """The store belongs to a higher cluster. `is_related` if that shares a past with this one, which must then yield."""

    def __init__(self, location: str, evidence: str, wall_ms: int, *, is_related: bool) -> None:
        advice = f"Use another location, or run `{TAKE_OVER_COMMAND}` if this cluster is to replace the other one"
        super().__init__(f"this cluster leaves {location} alone, because {evidence}. {advice}")
        self.evidence = evidence
        self.wall_ms = wall_ms
        self.is_related = is_related


def count_tail_files(repository: Repository, cluster_ids: Collection[int]) -> int:
    """Return how many complete files these clusters have shipped to the store between their backups."""
    folders = [f"{folder}/{cluster_id}" for folder in TAIL_FOLDERS for cluster_id in cluster_ids]
    return sum("/." not in path for folder in folders for path in repository.sizes(folder))


def has_shipped_since(repository: Repository, original: Original) -> bool:
    """Return whether the store has received files from the original since the restore. Only the restore's store can show it."""
    return repository.location == original.location and count_tail_files(repository, original.cluster_ids) > original.tail_files


def claim_store(repository: Repository, origin: Origin, history: Collection[str]) -> bool:
    """Raise OutrankedError unless the cluster may write to the store. `history` has the names of its recent backups.

    If copies of the cluster have written there, or if it has taken over, this records in the store that it runs. Return
    whether it has done so, which may have displaced backups.
    """
    lines = repository.lines()
    now_ms = int(repository.clock() * 1000)
    is_related = not set(lines.stored).isdisjoint(history)
    own = lines.sign_of_life(origin.line, now_ms)
    if lines.is_displaced(own):
        is_taken_over = lines.taken_over_ms > origin.line.taken_over_ms
        evidence = "another cluster has taken over" if is_taken_over else "the original has used the store since the restore"
        raise OutrankedError(repository.location, evidence, max(now_ms, lines.taken_over_ms), is_related=is_related)
    if not is_related:
        return False
    if evidence := _life_of_original(repository, lines, origin, now_ms):
        if any(entry.line == origin.line for entry in lines.entries):
            # This displaces the copy's backups at once. The original may be idle, and not look at the store for a day.
            repository.record(lines.sign_of_life(origin.line.original, now_ms))
        raise OutrankedError(repository.location, evidence, now_ms, is_related=True)
    claimed = lines.adding(own)
    is_news = claimed.displaced() != lines.displaced() or claimed.taken_over_ms != lines.taken_over_ms
    if is_news:
        repository.record(own)
    return is_news


def _life_of_original(repository: Repository, lines: Lines, origin: Origin, now_ms: int) -> str:
    """Return the evidence that a copy's original runs, or "". A store that only the copy has used is not the original's."""
    if not origin.is_copy or all(entry.line == origin.line for entry in lines.entries):
        return ""
    if origin.yielded:
        return origin.yielded
    original = origin.original
    if not original.cluster_ids or now_ms - origin.line.restores_ms[-1] > WATCH_MS:
        return ""
    if has_shipped_since(repository, original):
        return "the original has sent changes to the store since the restore"
    address = living_node(original.nodes, original.cluster_ids)
    return f"the original responds at {address}" if address else ""
