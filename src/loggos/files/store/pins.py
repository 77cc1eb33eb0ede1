"""Pins keep the blocks of a replaced or deleted file on disk for the reads that have begun.

A pin exists only in the memory of the node that serves the read, so it costs no message and no log entry, and ends with that
node. The cost is on the other side: a node asks all nodes before it deletes a block (maintenance/block_deletion.py).

A node pins only blocks that its copy of the metadata lists, or that it has pinned already. So once it has reported a block as not
needed, it never needs that block again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from loggos.files.blocks import extents
from loggos.files.blocks.table_rows import Block
from loggos.files.limits import PINNED_VERSION_BYTES, PINNED_VERSIONS_BYTES_MAX
from loggos.files.namespace.inodes import File
from loggos.files.state_machine import FilesStateMachine


def version_of(file: File) -> str:
    """Return the name of a file's version. While it stays the same, the file has only grown."""
    return f"{file.id}.{file.truncations}"


class VersionKey(NamedTuple):
    """Identifies a pinned version. It includes the user and the path, because the right to read was checked for those."""

    user: str
    path: str
    version: str


class PinnedVersion(NamedTuple):
    """A version of a file that a client reads with several requests. `current_s` is when it was last found at its path."""

    file: File
    blocks: Mapping[int, Block]
    current_s: float
    expires_s: float


def _memory_bytes(key: VersionKey, pinned: PinnedVersion) -> int:
    return PINNED_VERSION_BYTES + len(key.path) + 4 * len(pinned.file.extents)  # with the entries of `blocks`


class BlockPins:
    """The blocks that this node's readers need. `reads` holds the block ranges of each read in progress, under any key."""

    def __init__(self, machine: FilesStateMachine, now_s: Callable[[], float], limit_s: float) -> None:
        self._machine = machine
        self._now_s = now_s
        self._limit_s = limit_s
        self.reads: dict[object, list[tuple[Block, int, int]]] = {}
        self._versions: dict[VersionKey, PinnedVersion] = {}  # least recently used first
        self._bytes = 0

    def pin(self, user: str, path: str, file: File, seconds: int) -> None:
        """Keep a file that was just looked up readable for `user`, for at least this long."""
        key = VersionKey(user, path, version_of(file))
        blocks = {block: self._machine.blocks.all[block] for block, _, _ in extents.unpack(file.extents)}
        now_s = self._now_s()
        earlier = self._unpin(key)
        expires_s = max(now_s + seconds, earlier.expires_s if earlier else 0)
        self._add(key, PinnedVersion(replace(file, acl=(), xattrs=()), blocks, now_s, expires_s))

    def renew(self, key: VersionKey, seconds: int) -> PinnedVersion | None:
        """Return a pinned version that has left its path, and extend its pin. Returns None if the pin has ended."""
        now_s = self._now_s()
        pinned = self._unpin(key)
        if pinned is None or pinned.expires_s <= now_s:
            return None
        expires_s = min(max(now_s + seconds, pinned.expires_s), pinned.current_s + self._limit_s)
        self._add(key, pinned._replace(expires_s=expires_s))
        return pinned

    def _unpin(self, key: VersionKey) -> PinnedVersion | None:
        """End the pin of a version, and return that version if it had one."""
        if (pinned := self._versions.pop(key, None)) is not None:
            self._bytes -= _memory_bytes(key, pinned)
        return pinned

    def _add(self, key: VersionKey, pinned: PinnedVersion) -> None:
        self._versions[key] = pinned
        self._bytes += _memory_bytes(key, pinned)
        if self._bytes > PINNED_VERSIONS_BYTES_MAX:
            self._expire()
            for oldest in list(self._versions):
                if self._bytes <= PINNED_VERSIONS_BYTES_MAX * 7 // 8:  # with a margin, so that these scans are rare
                    break
                self._unpin(oldest)

    def _expire(self) -> None:
        now_s = self._now_s()
        for key in [key for key, pinned in self._versions.items() if pinned.expires_s <= now_s]:
            self._unpin(key)

    def needed(self, blocks: Iterable[int]) -> list[int]:
        """Return those of the dropped `blocks` that are pinned, or that may yet be because this node is behind the log."""
        self._expire()
        pinned = {block.id for ranges in self.reads.values() for block, _, _ in ranges}
        pinned.update(*[each.blocks for each in self._versions.values()])
        listed = self._machine.blocks.all
        last_id = self._machine.ids.last
        return [block for block in blocks if block in pinned or block in listed or block > last_id]
