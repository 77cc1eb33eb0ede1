"""Prepares the files state for a recovered cluster (`loggos recover`). Runs offline, after all data processes were fenced."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from loggos.base.recovery_floor import RecoveryFloor
from loggos.files.blocks.records import AdminState
from loggos.files.ids import LastId
from loggos.files.state_machine import FilesStateMachine

REMOVED: Final = 0  # marks a data node that a recovery decommissioned; no process has this epoch


def recover_files(machine: FilesStateMachine, node: int, voters: Collection[int], floor: RecoveryFloor) -> int:
    """Advance the file and block ids, and decommission removed nodes so that uploads do not wait for them.

    Those nodes remain holders of their blocks, and return to service when a later recovery names them as voters. Returns the
    number of blocks of which `node` has no replica.
    """
    machine.ids.table.put(LastId(floor.next_id(machine.ids.last)))
    stores = machine.blocks.stores
    for store in list(stores):
        if store.node not in voters and store.mode is AdminState.SERVICE:
            stores.put(replace(store, mode=AdminState.DECOMMISSION, epoch=REMOVED))
        elif store.node in voters and store.epoch == REMOVED:
            stores.put(replace(store, mode=AdminState.SERVICE))
    return sum(1 for block in machine.blocks.all if block.length and node not in block.holders)
