"""A rehearsal is a restored cluster that serves its data, but has no effect outside itself.

Its mark is a row of the fleet's state, which a restore writes into the first snapshot. No command sets or removes it. So every
node that has a workload, an alert or a schedule also has the mark, after a restart too, and without a quorum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from loggos.fleet.state.commands import FLEET
from loggos.fleet.state.table_rows import Rehearsal

if TYPE_CHECKING:
    from loggos.fleet.state.tables import FleetTables
    from loggos.node.state_machine_registry import StateMachineRegistry


def is_rehearsal(registry: StateMachineRegistry) -> bool:
    """Return whether this is the state of a rehearsal. The result can change only when a snapshot is loaded."""
    fleet = cast("FleetTables | None", registry.machines.get(FLEET))
    return fleet is not None and fleet.is_rehearsal


def mark_as_rehearsal(registry: StateMachineRegistry) -> None:
    """Mark a state from which no node has started yet."""
    cast("FleetTables", registry.machines[FLEET]).rehearsals.put(Rehearsal(registry.stamps.wall_ms))
