"""Detects bursts of log entries, during which a node saves work by passing entries to its child processes in batches.

A node's child processes keep copies of some state machines. An entry is *urgent* if it changes such a copy, unless its command
belongs to a state machine that sets `MIRRORS_MAY_LAG`. A *burst* is a run of entries in close succession, none of them urgent.

During a burst, a node whose children propose nothing is a *bystander*. Nobody there waits for an entry, so the node does not ask
the leader for a notice of each commit, and it sends its children several entries together.
"""

from typing import Final

from loggos.base.limits import HEARTBEAT_MS

BURST_ENTRIES_MIN: Final = 16  # more than one request causes, so that a lone request is never delayed
BURST_GAP_MS_MAX: Final = 10  # a longer pause between two entries ends a burst
BURST_DEFER_MS: Final = 10  # how long a bystander gathers entries for its children
_RETURN_MS: Final = 3 * HEARTBEAT_MS  # by then a bystander has noticed the end of a burst, and its next reply has reported that


class Burst:
    """Counts the entries of the current burst. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self._entries = 0
        self._foreign_entries = 0  # those since the last one with a command of this node's children
        self._ends_s = 0.0
        self.bystander_until_s = 0.0
        self.peers_lag_until_s = 0.0  # other nodes may get no commit notices until then

    def record(self, now_s: float, is_urgent: bool, is_own: bool) -> None:
        """Count an applied entry. `is_own` means that a child of this node proposed one of its commands."""
        continues_burst = not is_urgent and now_s <= self._ends_s
        self._entries = self._entries + 1 if continues_burst else 0
        self._foreign_entries = self._foreign_entries + 1 if continues_burst and not is_own else 0
        self._ends_s = now_s + BURST_GAP_MS_MAX / 1000  # unless another entry follows
        is_bystander = self._foreign_entries >= BURST_ENTRIES_MIN
        self.bystander_until_s = self._ends_s if is_bystander else 0.0
        if self._entries >= BURST_ENTRIES_MIN:
            self.peers_lag_until_s = now_s + _RETURN_MS / 1000
