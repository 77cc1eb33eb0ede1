"""Several files are synced at the same time, each with its own outcome."""

from __future__ import annotations

import threading

from loggos.host.sync_pool import SyncPool


def test_all_are_synced_at_the_same_time() -> None:
    together = threading.Barrier(3, timeout=60)

    def sync(file: int) -> str:
        together.wait()  # nobody passes alone
        return f"synced {file}"

    syncers = SyncPool(sync, 4)
    assert syncers.all([1, 2, 3]) == ["synced 1", "synced 2", "synced 3"]
    assert syncers.all([4, 5, 6]) == ["synced 4", "synced 5", "synced 6"]
    syncers.stop()
