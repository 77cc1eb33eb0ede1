"""The contents of a simulated disk: file data and directory entries, each durable or unsynced, and the effect of a power cut.

Reads see everything that was written, as through a page cache. Syncing a file makes its data durable, and syncing a directory
makes its entries durable. At random, a power cut keeps, drops or tears (by 512-byte sectors) each unsynced write, and keeps or
drops each unsynced directory change. A rename is atomic. A power cut never affects synced data.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from loggos.sim.environment.trace import RandomStream

SECTOR_BYTES: Final = 512
_TEARS_MAX: Final = 16  # a torn write is torn into at most this many ranges of sectors


class Write(NamedTuple):
    """A record of a write to a simulated file that is not synced yet, with the bytes it overwrote, so a power cut can undo it."""

    offset: int
    new: bytes
    old: bytes
    old_size: int


class FileNode:
    """The inode of a simulated file: its bytes, and the writes that have not been synced yet."""

    def __init__(self) -> None:
        self.data = bytearray()
        self.unsynced: list[Write] = []

    def write(self, offset: int, new: bytes) -> None:
        """Write bytes, which are visible at once but not durable."""
        old_size = len(self.data)
        self.unsynced.append(Write(offset, new, bytes(self.data[offset : offset + len(new)]), old_size))
        self._store(offset, new)

    def _store(self, offset: int, new: bytes) -> None:
        if offset > len(self.data):
            self.data.extend(bytes(offset - len(self.data)))
        self.data[offset : offset + len(new)] = new

    def sync(self) -> None:
        """Make all writes durable."""
        self.unsynced.clear()

    def revert(self) -> list[Write]:
        """Undo all writes since the last sync, and return them in their original order."""
        undone, self.unsynced = self.unsynced, []
        for write in reversed(undone):
            self.data[write.offset : write.offset + len(write.old)] = write.old
            del self.data[write.old_size :]
        return undone

    def lose_power(self, rng: RandomStream, survival: str) -> None:
        """Simulate a power cut, in which `survival` decides which of the file's unsynced writes are kept.

        It is "all", "none", "prefix" (those up to a random point), "each" (whole writes at random) or "torn" (sectors at random).
        """
        undone = self.revert()
        keep_until = rng.randrange(len(undone) + 1) if survival == "prefix" else 0
        for position, write in enumerate(undone):
            if survival == "torn" or (survival == "prefix" and position == keep_until):
                self._store_torn(write, rng)
            elif _survives(rng, survival, position, keep_until):
                self._store(write.offset, write.new)

    def _store_torn(self, write: Write, rng: RandomStream) -> None:
        """Store only some randomly chosen ranges of sectors of one write, as a power cut in the middle of it would."""
        first = write.offset // SECTOR_BYTES
        last = (write.offset + len(write.new) - 1) // SECTOR_BYTES
        edges = sorted(rng.randint(first, last + 1) for _ in range(rng.randint(1, _TEARS_MAX)))
        keep = rng.chance(0.5)
        at = write.offset
        for edge in [*edges, last + 1]:
            until = min(max(edge * SECTOR_BYTES, write.offset), write.offset + len(write.new))
            if keep and until > at:
                self._store(at, write.new[at - write.offset : until - write.offset])
            keep, at = not keep, max(at, until)


class NameChange(NamedTuple):
    """An unsynced directory change: the name `removed` is deleted, and the name `added` refers to `node`. Either may be empty."""

    removed: str
    added: str
    node: FileNode | DirectoryNode | None


@dataclass
class DirectoryNode:
    """The inode of a simulated directory: its entries, and the changes to them that have not been synced yet."""

    entries: dict[str, FileNode | DirectoryNode] = field(default_factory=dict)
    unsynced: list[NameChange] = field(default_factory=list)
    durable: dict[str, FileNode | DirectoryNode] = field(default_factory=dict)

    def change(self, removed: str, added: str, node: FileNode | DirectoryNode | None) -> None:
        """Remove the name `removed` from a simulated directory, and link the name `added` to the inode `node`, atomically.

        Either name may be empty. The change is visible at once, but a power cut may undo it until the directory is synced.
        """
        change = NameChange(removed, added, node)
        _apply(self.entries, change)
        self.unsynced.append(change)

    def sync(self) -> None:
        """Make this simulated directory's current entries survive a power cut, as an fsync of the directory does."""
        self.durable = dict(self.entries)
        self.unsynced.clear()

    def lose_power(self, rng: RandomStream, survival: str) -> None:
        """Simulate a power cut in this directory and everything under it. `survival` decides which unsynced changes are kept."""
        self.entries = dict(self.durable)
        keep_until = rng.randrange(len(self.unsynced) + 1) if survival == "prefix" else 0
        for position, change in enumerate(self.unsynced):
            if _survives(rng, survival, position, keep_until):
                _apply(self.entries, change)
        self.sync()
        for node in self.entries.values():
            node.lose_power(rng, survival)


def _survives(rng: RandomStream, survival: str, position: int, keep_until: int) -> bool:
    """Return whether a simulated power cut keeps the whole of an unsynced disk write, the one at `position` in write order.

    The mode `survival` decides. "all" keeps every write, "none" keeps no write, and "prefix" keeps those before the position
    `keep_until`. "each" and "torn" keep a write with a probability of one half.
    """
    if survival == "prefix":
        return position < keep_until
    return survival == "all" or (survival in ("each", "torn") and rng.chance(0.5))


def _apply(entries: dict[str, FileNode | DirectoryNode], change: NameChange) -> None:
    if change.removed:
        entries.pop(change.removed, None)
    if change.added and change.node is not None:
        entries[change.added] = change.node


def total_bytes(directory: DirectoryNode) -> int:
    """Return the total size of all files under a directory."""
    size = 0
    for node in directory.entries.values():
        size += len(node.data) if isinstance(node, FileNode) else total_bytes(node)
    return size


def all_files(directory: DirectoryNode, prefix: str = "") -> list[tuple[str, FileNode]]:
    """Return (path, file) for all files under a directory, with each directory's entries sorted by name."""
    found: list[tuple[str, FileNode]] = []
    for name in sorted(directory.entries):
        node = directory.entries[name]
        if isinstance(node, FileNode):
            found.append((prefix + name, node))
        else:
            found += all_files(node, f"{prefix}{name}/")
    return found
