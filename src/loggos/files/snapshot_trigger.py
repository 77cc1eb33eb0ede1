"""Keeps a restart short. A change of files takes far longer to apply again than its file takes to load from the log's
snapshot, so snapshots are asked for sooner than the journal's size alone would have them: in a lull, if there is one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from loggos.base.ids import Index
from loggos.files.limits import IDLE_CHECK_MS, LEAF_ENTRIES_MAX, REPLAY_BUSY_FACTOR, REPLAY_BYTES
from loggos.files.state_machine import FilesStateMachine
from loggos.node.log_listeners import BaseLogListener


class SnapshotTrigger(BaseLogListener):
    """Follows the machine in the cell's process. Beyond a million names it waits longer, as snapshots get dearer."""

    def __init__(self, loop: asyncio.AbstractEventLoop, machine: FilesStateMachine, snapshot: Callable[[], None]) -> None:
        self._loop, self._leaves, self._snapshot = loop, machine.tree.leaves, snapshot
        self._bytes = 0
        self._is_watching = False

    @property
    def _threshold_bytes(self) -> int:
        return max(REPLAY_BYTES, len(self._leaves) * LEAF_ENTRIES_MAX // 2)

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        self._bytes += len(command)
        if not self._is_watching and self._bytes > self._threshold_bytes:
            self._is_watching = True
            self._loop.call_later(IDLE_CHECK_MS / 1000, self._check, self._bytes)

    def _check(self, before: int) -> None:
        if self._bytes == before or self._bytes > REPLAY_BUSY_FACTOR * self._threshold_bytes:
            self._bytes, self._is_watching = 0, False
            self._snapshot()
        else:
            self._loop.call_later(IDLE_CHECK_MS / 1000, self._check, self._bytes)
