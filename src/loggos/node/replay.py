"""From the data directory to the state: the newest snapshot, then what the journal holds after it.

Both are taken as they are read, a piece at a time, so that a start needs no more memory than the state has. Of the journal's
chosen entries the newest are left to the engine, which answers peers that lag a little with them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from typing import Any, Protocol

from loggos.base.ids import Slot
from loggos.base.limits import TURN_MS_MAX
from loggos.base.steps import run_steps_on_chunks
from loggos.consensus.types import Entry, EntryKind, Ready, RestoredState
from loggos.node.registry import StateMachineRegistry
from loggos.storage.journal import RecoveredJournal
from loggos.storage.snapshots import SnapshotReader


class ReplayEngine(Protocol):
    """What is asked of an engine here: which entries count, and what consensus knows after them."""

    def ready(self) -> Ready | None: ...
    def applied(self, slot: Slot) -> None: ...
    def applied_state(self) -> Any: ...


async def restore(registry: StateMachineRegistry, reader: SnapshotReader) -> None:
    """The snapshot's state becomes the registry's. DamageError, InternalError, ConfigError: it cannot be used."""
    replace_state = await run_steps_on_chunks(registry.restore_steps, reader.chunks(), lambda: asyncio.sleep(0))
    replace_state()


async def replay(
    registry: StateMachineRegistry,
    start: RestoredState,
    recovered: RecoveredJournal,
    make_engine: Callable[[RestoredState], ReplayEngine],
) -> RestoredState:
    """Apply the entries that the journal has left in its files. Gives what remains to begin with: as after a snapshot at the last
    of them."""
    if recovered.deferred_upto == start.snapshot_slot:
        return start
    async with aclosing(recovered.replay()) as pieces:
        async for entries in pieces:
            if entries:
                start = await _replay_piece(registry, start, entries, make_engine)
                entries.clear()  # before the next ones are read
            if start.snapshot_slot == recovered.deferred_upto:
                break
    return start


async def _replay_piece(
    registry: StateMachineRegistry,
    start: RestoredState,
    entries: list[Entry],
    make_engine: Callable[[RestoredState], ReplayEngine],
) -> RestoredState:
    last = entries[-1].slot
    engine = make_engine(replace(start, hard_state=start.hard_state._replace(chosen=last), entries=tuple(entries)))
    while (ready := engine.ready()) is not None:
        await _apply(registry, ready.committed)
        engine.applied(registry.slot)
    state = engine.applied_state()
    assert state.slot == last == registry.slot, (state, last, registry.slot)
    return replace(start, snapshot_slot=last, membership=state.membership, origin_applied=state.origin_applied)


async def _apply(registry: StateMachineRegistry, committed: tuple[Entry, ...]) -> None:
    """In turns of bounded length: peers are heard meanwhile, and signals."""
    now = asyncio.get_running_loop().time
    began = now()
    for entry in committed:
        registry.apply(entry.slot, entry.payload if entry.kind is EntryKind.DATA else b"")
        if now() - began > TURN_MS_MAX / 1000:
            await asyncio.sleep(0)
            began = now()
