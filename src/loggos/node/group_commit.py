"""Group commit: when a leader proposes the next slot (`decisions/0005-group-commit.md`).

What waits behind a slot in flight leaves together, but large batches and far peers are pipelined. When a slot is chosen, its
writers are awaited for a moment: they will soon have something to write, as a rule. Knows how much waits, not what.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

from loggos.base.interfaces import Clock
from loggos.base.limits import (
    EARLY_SLOT_BYTES,
    EARLY_SLOT_MS,
    GROUP_COMMIT_SKIPS_MAX,
    GROUP_COMMIT_WAIT_MS,
    GROUP_COMMIT_WAIT_SHARE,
)
from loggos.node.outbox import Outbox


class Proposer(Protocol):
    """What is asked of the engine."""

    def can_propose(self) -> bool: ...

    def in_flight(self) -> int: ...


class GroupCommit:
    """One per replica. `wake`: called when it may be time, though nothing else has happened."""

    def __init__(
        self, engine: Proposer, outbox: Outbox, clock: Clock, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]
    ) -> None:
        self._engine, self._outbox, self._clock, self._loop, self._wake = engine, outbox, clock, loop, wake
        self._proposed_s = 0.0  # when the last slot was proposed
        self._proposed_runs = 0  # how many runs it took; 0 once it is chosen
        self._awaited_runs = 0  # how many the next one waits for
        self._awaited_until_s = 0.0
        self._has_waited = False  # for writers of the last slot
        self._skips_left = 0  # so many slots wait for nobody
        self._skip_backoff = 0  # how many were left out after the last wait, which was in vain
        self._is_timer_set = False

    def record_proposal(self) -> None:
        """All that waits, or as much as a slot takes, is about to be proposed."""
        self._proposed_s, self._proposed_runs = self._clock.monotonic(), self._outbox.queue_runs

    def check_chosen(self) -> None:
        """Was the last slot chosen since? Whoever wrote in it, or waits behind it, is awaited from now on."""
        if not self._proposed_runs or self._engine.in_flight():
            return
        if self._skips_left:
            self._skips_left -= 1
            self._awaited_runs = 0
        else:
            self._awaited_runs = int(GROUP_COMMIT_WAIT_SHARE * (self._proposed_runs + self._outbox.queue_runs))
        self._awaited_until_s = self._clock.monotonic() + GROUP_COMMIT_WAIT_MS / 1000
        self._proposed_runs = 0
        self._has_waited = False

    def should_propose(self) -> bool:
        """Shall what waits be proposed now?"""
        if not self._engine.can_propose():
            return False
        if self._outbox.queue_bytes >= EARLY_SLOT_BYTES:
            return True
        now = self._clock.monotonic()
        if self._engine.in_flight():
            is_late = (now - self._proposed_s) * 1000 >= EARLY_SLOT_MS
            if not is_late:
                self._set_timer(EARLY_SLOT_MS)
            return is_late
        if self._outbox.queue_runs < self._awaited_runs and now < self._awaited_until_s:
            self._has_waited = True
            self._set_timer(GROUP_COMMIT_WAIT_MS)
            return False
        if self._has_waited:
            self._adjust_backoff()
        return True

    def _adjust_backoff(self) -> None:
        """If not half of the awaited came, they are further away than GATHER_MS, or have gone: they are awaited less often."""
        self._has_waited = False
        if 2 * self._outbox.queue_runs >= self._awaited_runs:
            self._skip_backoff = 0
        else:
            self._skips_left = self._skip_backoff = min(2 * self._skip_backoff + 1, GROUP_COMMIT_SKIPS_MAX)

    def _set_timer(self, ms: int) -> None:
        if not self._is_timer_set:
            self._is_timer_set = True
            self._loop.call_later(ms / 1000, self._on_timer)

    def _on_timer(self) -> None:
        self._is_timer_set = False
        self._wake()
