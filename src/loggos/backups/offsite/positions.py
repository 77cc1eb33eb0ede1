"""Asks the primaries of databases how far they have written, before a user is shown that a disaster would lose nothing.

A database would lose nothing if the backups' store has its WAL up to the primary's position. The cluster's replicated state has
that position only as Patroni, the fail-over manager, last recorded it. The record is a second old, or older if Patroni hangs, so
it may miss recent commits. The record of a Redis is older still, so Redis is asked to archive its latest writes.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from loggos.backups.capture.preparation import node_fleet_client
from loggos.backups.offsite.survey import all_losses, redis_archives, take_survey
from loggos.base.errors import LoggosError
from loggos.databases.api.endpoints import DB_FLUSH, DB_POSITION
from loggos.fleet.managed.archive_status import POSITION_S, REDIS_FLUSH_S

if TYPE_CHECKING:
    from loggos.node.config import NodeConfig
    from loggos.node.state_machine_registry import StateMachineRegistry

# The node that forwards the question waits POSITION_S for the primary, so this call must wait longer.
_CALL_TIMEOUT_S: Final = 2 * POSITION_S


async def present_positions(config: NodeConfig, registry: StateMachineRegistry, now_ms: int) -> dict[str, int]:
    """Return the WAL position (LSN) by database, with 0 for a primary that does not respond.

    Only the running databases that would lose nothing according to the replicated state are asked.
    """
    safe = {loss.database for loss in all_losses(registry, now_ms, has_leader=True) if loss.lost_ms == 0}
    names = [source.database for source in take_survey(registry, now_ms).sources if source.is_running and source.database in safe]
    positions = await asyncio.gather(*(asyncio.to_thread(_ask_primary, config, name) for name in names))
    return dict(zip(names, positions, strict=True))


async def flush_redis(config: NodeConfig, registry: StateMachineRegistry, now_ms: int) -> dict[str, int]:
    """Have each Redis put its writes into Loggos files. Return `now_ms` for each that has done so, by name."""
    names = [each.name for each in redis_archives(registry, now_ms) if each.is_running]
    results = await asyncio.gather(*(asyncio.to_thread(_flush, config, name) for name in names))
    return {name: now_ms for name, is_flushed in zip(names, results, strict=True) if is_flushed}


def _flush(config: NodeConfig, name: str) -> bool:
    try:
        with node_fleet_client(config) as fleet:
            fleet.send(DB_FLUSH(name), timeout_s=2 * REDIS_FLUSH_S)
    except LoggosError:  # A Redis that stays behind is a problem of its own.
        return False
    return True


def _ask_primary(config: NodeConfig, name: str) -> int:
    try:
        with node_fleet_client(config) as fleet:
            return fleet.send(DB_POSITION(name=name), timeout_s=_CALL_TIMEOUT_S)
    except LoggosError:  # The loss is then counted from the last time that is known to be safe.
        return 0
