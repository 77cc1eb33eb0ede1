"""Detects bursts of log entries, during which a node saves work by passing entries to its child processes in batches.

A node applies the entries of the cluster's replicated log, and forwards them to its child processes, which keep copies of some
state machines. An entry is *urgent* if it changes such a copy, unless that state machine allows its copies to lag. A *burst* is a
sequence of entries in close succession, none of them urgent.

During a burst, a node whose children propose no commands is a *bystander*. No process there waits for an entry, so the node stops
asking the leader for a notice of each commit, and sends its children several entries together.
"""

from typing import Final

from loggos.base.limits import HEARTBEAT_MS

# A burst needs this many entries. A single client request produces fewer, so a lone request is never delayed.
BURST_ENTRIES_MIN: Final = 16
BURST_GAP_MS_MAX: Final = 10  # a longer pause between two entries ends a burst
BURST_DEFER_MS: Final = 10  # how long a bystander gathers entries for its children
# Within this time after a burst, every bystander has noticed its end, and has asked the leader for commit notices again.
_RETURN_MS: Final = 3 * HEARTBEAT_MS


class Burst:
    """Counts the entries of the current burst. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self._entries = 0
        self._foreign_entries = 0  # The burst's entries since the last one that a child of this node proposed.
        # The burst ends at this time, unless another entry follows.
        self._ends_s = 0.0
        # This node is a bystander until this time.
        self.bystander_until_s = 0.0
        # Until this time, other nodes may be bystanders. So a leader that applies an urgent entry must send them its commit
        # unasked.
        self.peers_lag_until_s = 0.0

    def record(self, now_s: float, is_urgent: bool, is_own: bool) -> None:
        """Count an applied entry. `is_own` means that a child of this node proposed one of its commands."""
        continues_burst = not is_urgent and now_s <= self._ends_s
        self._entries = self._entries + 1 if continues_burst else 0
        self._foreign_entries = self._foreign_entries + 1 if continues_burst and not is_own else 0
        self._ends_s = now_s + BURST_GAP_MS_MAX / 1000
        is_bystander = self._foreign_entries >= BURST_ENTRIES_MIN
        self.bystander_until_s = self._ends_s if is_bystander else 0.0
        if self._entries >= BURST_ENTRIES_MIN:
            self.peers_lag_until_s = now_s + _RETURN_MS / 1000
