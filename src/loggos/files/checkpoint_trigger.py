"""Triggers snapshots of the replicated state (like HDFS's fsimage checkpoints), to keep restarts short.

Replaying a file change takes far longer than loading that file from a snapshot. This module therefore requests snapshots sooner
than the journal's size alone would, and prefers a moment when no changes arrive.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from loggos.base.ids import Index
from loggos.files.limits import IDLE_CHECK_MS, LEAF_ENTRIES_MAX, REPLAY_BUSY_FACTOR, REPLAY_BYTES
from loggos.files.state_machine import FilesStateMachine
from loggos.node.log_listeners import BaseLogListener


class SnapshotTrigger(BaseLogListener):
    """Requests a snapshot of the replicated state once so many file system changes were applied that a restart would be slow.

    Beyond about a million files the threshold grows, because snapshots cost more.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, machine: FilesStateMachine, snapshot: Callable[[], None]) -> None:
        self._loop = loop
        self._leaves = machine.tree.leaves
        self._snapshot = snapshot
        self._bytes = 0
        self._is_watching = False

    def applied(self, index: Index, command: bytes, outcome: Any) -> None:
        """Add an applied log command's size to the bytes that a restart would replay, and schedule a snapshot if needed."""
        self._bytes += len(command)
        if not self._is_watching and self._bytes > REPLAY_BYTES:
            self._is_watching = True
            self._loop.call_later(IDLE_CHECK_MS / 1000, self._check, self._bytes)

    def _check(self, before: int) -> None:
        threshold_bytes = max(REPLAY_BYTES, len(self._leaves) * LEAF_ENTRIES_MAX // 2)
        if self._bytes <= threshold_bytes:
            self._is_watching = False
        elif self._bytes == before or self._bytes > REPLAY_BUSY_FACTOR * threshold_bytes:
            self._bytes = 0
            self._is_watching = False
            self._snapshot()
        else:
            self._loop.call_later(IDLE_CHECK_MS / 1000, self._check, self._bytes)
