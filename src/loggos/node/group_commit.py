"""Group commit: decides when the leader proposes its next slot.

Commands that queue behind a slot in flight are proposed together, but large batches and slow round trips are pipelined. After a
slot is chosen, the leader waits briefly for its writers, because they usually write again at once.

This rule is outside the consensus engines, because it needs a finer clock than their ticks.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import Final

from loggos.base.interfaces import Clock
from loggos.base.limits import IN_FLIGHT_SLOTS_MAX
from loggos.consensus.engine import Engine
from loggos.node.alarm import Alarm
from loggos.node.outbox import Outbox

# while a slot is in flight, the next batch keeps growing, unless it has reached this size or the last slot is this old.
# Nearby disks and links do best with few large slots, distant ones with many in parallel
EARLY_SLOT_BYTES: Final = 16 << 10
EARLY_SLOT_MS: Final = 2
# small slots are spread over the round trip. A burst would use up the slots in flight, and later writes would wait for two trips
SLOTS_PER_ROUND_TRIP: Final = IN_FLIGHT_SLOTS_MAX - 1
# when a slot is chosen, its clients usually write again. The next slot waits until this share of the writers in or behind that
# slot is back, but no longer than this time
GROUP_COMMIT_WAIT_SHARE: Final = 0.75  # 45, 60 and 90 % give less throughput or longer latencies
GROUP_COMMIT_WAIT_MS: Final = 1
# Many writers need longer to be served and to come back, and fixed times would split them into small batches. So both times
# grow in proportion beyond this number of writers, up to a factor. Distant links (link_monitor.py) stay pipelined as they are
STRETCH_WRITERS: Final = 10
STRETCH_MAX: Final = 4
GROUP_COMMIT_SKIPS_MAX: Final = 63  # slots that skip the wait after a wait that gained nothing: 1, 3, 7, … up to this


class GroupCommit:
    """The leader's batching policy: it decides when to propose the queued commands as one log entry, or to wait for more.

    It calls `wake` when such a wait has ended.
    """

    def __init__(
        self, engine: Engine, outbox: Outbox, clock: Clock, loop: asyncio.AbstractEventLoop, wake: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._outbox = outbox
        self._clock = clock
        self._alarm = Alarm(loop, wake)
        self._proposed_s = 0.0  # when the last slot was proposed
        self._proposed_commands = 0  # the number of commands in that slot; 0 once it is chosen
        self._awaited_commands = 0  # the number of commands that the next slot waits for
        self._awaited_until_s = 0.0
        self._has_waited = False  # the next slot has waited for the writers of the last one
        self._skips_left = 0  # this many slots skip the wait
        self._skip_backoff = 0  # the number of slots skipped after the last useless wait
        self._held_until_s = 0.0  # `should_propose` has refused, and would do so until then
        self._held_commands = math.inf  # unless the queue reaches this number of commands

    def is_gathering(self) -> bool:
        """Return whether a command that was just queued needs no turn, because its batch is still growing and a timer is set."""
        outbox = self._outbox
        return (
            self._clock.monotonic() < self._held_until_s
            and outbox.queue_commands < self._held_commands
            and outbox.queue_bytes < EARLY_SLOT_BYTES
        )

    def record_proposal(self) -> None:
        """Record that the leader is about to propose the queued commands, or as many as fit in one slot."""
        self._alarm.cancel()
        self._proposed_s = self._clock.monotonic()
        self._proposed_commands = self._outbox.queue_commands

    def check_chosen(self) -> None:
        """Once the leader's last batch of commands is committed, start a brief wait before it proposes the next batch.

        The clients of that batch usually write again at once, and waiting lets their writes share one log entry (group commit).
        """
        self._held_until_s = 0.0
        if not self._proposed_commands or self._engine.in_flight():
            return
        if self._skips_left:
            self._skips_left -= 1
            self._awaited_commands = 0
        else:
            self._awaited_commands = int(GROUP_COMMIT_WAIT_SHARE * (self._proposed_commands + self._outbox.queue_commands))
        self._awaited_until_s = self._clock.monotonic() + GROUP_COMMIT_WAIT_MS * self._stretch() / 1000
        self._proposed_commands = 0
        self._has_waited = False

    def should_propose(self, round_trip_ms: int) -> bool:
        """Return whether the leader should propose its queued commands immediately, rather than wait to batch more of them.

        `round_trip_ms` is the round trip to a quorum.
        """
        if not self._engine.can_propose():
            return False
        if self._outbox.queue_bytes >= EARLY_SLOT_BYTES:
            return True
        now = self._clock.monotonic()
        if self._engine.in_flight():
            early_ms = EARLY_SLOT_MS if round_trip_ms else EARLY_SLOT_MS * self._stretch()
            due_s = self._proposed_s + max(early_ms, round_trip_ms / SLOTS_PER_ROUND_TRIP) / 1000
            if now < due_s:
                self._hold(due_s, math.inf)
            return now >= due_s
        if self._outbox.queue_commands < self._awaited_commands and now < self._awaited_until_s:
            self._has_waited = True
            self._hold(self._awaited_until_s, self._awaited_commands)
            return False
        if self._has_waited:
            self._adjust_backoff()
        return True

    def _stretch(self) -> float:
        writers = self._proposed_commands + self._outbox.queue_commands
        return 1 if writers <= STRETCH_WRITERS else min(writers / STRETCH_WRITERS, STRETCH_MAX)

    def _adjust_backoff(self) -> None:
        """Adapt how often the leader skips its brief wait for more commands to batch into one log entry (group commit).

        It skips exponentially more waits each time fewer than half of the expected commands arrive, and none once enough do.
        """
        self._has_waited = False
        if 2 * self._outbox.queue_commands >= self._awaited_commands:
            self._skip_backoff = 0
        else:
            self._skips_left = self._skip_backoff = min(2 * self._skip_backoff + 1, GROUP_COMMIT_SKIPS_MAX)

    def _hold(self, until_s: float, commands: float) -> None:
        self._held_until_s = until_s
        self._held_commands = commands
        self._alarm.within(max(1, round((until_s - self._clock.monotonic()) * 1000)))
