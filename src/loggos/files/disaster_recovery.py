"""Adjusts the file system's metadata when `loggos recover` rebuilds a cluster that has lost its quorum. It runs offline."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from loggos.base.recovery_floor import RecoveryFloor
from loggos.files.blocks.table_rows import AdminState
from loggos.files.ids import LastId
from loggos.files.state_machine import FilesStateMachine

REMOVED: Final = 0  # marks a data node that a recovery decommissioned; no process has this epoch


def recover_files(machine: FilesStateMachine, node: int, voters: Collection[int], floor: RecoveryFloor) -> int:
    """Prepare the file system's metadata for a cluster that is rebuilt from `node` with the members `voters`.

    File and block ids are advanced by `floor`, past any that the old cluster may have issued. Data nodes that are not among
    `voters` are decommissioned, so that uploads do not wait for them. Their replicas stay recorded, and they return to service
    when a later recovery includes them. Returns the number of blocks of which `node` has no replica.
    """
    machine.ids.table.put(LastId(floor.next_id(machine.ids.last)))
    machine.feed.clear()  # The former cluster may have shipped other changes under the next numbers.
    stores = machine.blocks.stores
    for store in list(stores):
        if store.node not in voters and store.mode is AdminState.SERVICE:
            stores.put(replace(store, mode=AdminState.DECOMMISSION, epoch=REMOVED))
        elif store.node in voters and store.epoch == REMOVED:
            stores.put(replace(store, mode=AdminState.SERVICE))
    return sum(1 for block in machine.blocks.all if block.length and node not in block.holders)
