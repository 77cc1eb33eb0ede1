"""Checks in the simulator that a consensus engine's cached conclusions are never stale.

To save work, an engine keeps flags such as `has_status_changed` and `must_save`, and a time before which it need not check its
quorum. The code that changes the underlying state must update them. This module computes each conclusion afresh, and compares.

An *engine* is the Raft or Paxos state machine of one node, which does no I/O. It returns what to write and send as a *Ready*. Its
*hard state* is what it must persist besides log entries: its promise (Raft's term and vote), and the slot (log index) up to which
entries are *chosen*, that is, committed. `saved` is the hard state as last persisted.
"""

from __future__ import annotations

from typing import Any

from loggos.consensus.raft.engine import Raft
from loggos.consensus.types import Ready


def check_flags(engine: Any) -> None:
    """Raise AssertionError if a flag misses a change. Each message names the engine's method that should have set the flag."""
    assert engine.has_status_changed == (engine.status_key() != engine.reported_status), "note_status was not called"
    if isinstance(engine, Raft):
        # The latest membership change, at `config_slot`, is on this node's disk, but the saved hard state does not cover it yet.
        has_unsaved_config = engine.saved.chosen < engine.config_slot <= engine.durable
        is_unsaved = has_unsaved_config or engine.term_and_vote() != engine.saved.promised
        assert engine.must_save == is_unsaved, "note_hard_state was not called"
    # For Paxos, only the case of such an unsaved membership change is checked.
    elif engine.saved.chosen < engine.config_slot <= engine.durable_chosen:
        assert engine.must_save, "save_config was not called"


def cache_checked_engine(base: type[Any]) -> type[Any]:
    """Return a subclass of the engine `base` that checks its flags before each Ready, and its quorum after each tick."""

    class CacheCheckedEngine(base):  # type: ignore[misc]
        def ready(self) -> Ready | None:
            check_flags(self)
            ready: Ready | None = super().ready()
            return ready

        def tick(self, now_ms: int) -> None:
            super().tick(now_ms)
            # `lead` is set only on a leader, which assumes that it keeps its quorum until `quorum_check_ms`.
            if self.lead is not None and self.now < self.quorum_check_ms:
                assert self.has_active_quorum(self.lead), "the quorum was lost before its check was due"

    CacheCheckedEngine.__name__ = base.__name__
    return CacheCheckedEngine
