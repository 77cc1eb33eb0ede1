"""Checks in the simulator that a consensus engine's cached conclusions are never stale.

To save work, an engine keeps flags such as `has_status_changed` and `must_save`, and a time before which it need not check its
quorum. The code that changes the underlying state must update them. This module computes each conclusion afresh, and compares.
"""

from __future__ import annotations

from typing import Any

from loggos.consensus.raft.engine import Raft
from loggos.consensus.types import Ready


def check_flags(engine: Any) -> None:
    """Raise AssertionError if the engine has missed a change of its status or its hard state."""
    assert engine.has_status_changed == (engine.status_key() != engine.reported_status), "note_status was not called"
    if isinstance(engine, Raft):
        has_unsaved_config = engine.saved.chosen < engine.config_slot <= engine.durable
        is_unsaved = has_unsaved_config or engine.term_and_vote() != engine.saved.promised
        assert engine.must_save == is_unsaved, "note_hard_state was not called"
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
            if self.lead is not None and self.now < self.quorum_check_ms:
                assert self.has_active_quorum(self.lead), "the quorum was lost before its check was due"

    CacheCheckedEngine.__name__ = base.__name__
    return CacheCheckedEngine
