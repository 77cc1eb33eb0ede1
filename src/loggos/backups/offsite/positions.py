"""Asks the primaries how far they have written, before a user is shown that a database would lose nothing.

The replicated state has a primary's position only as Patroni last recorded it. That is a second old, or older if Patroni hangs.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from loggos.backups.capture.preparation import node_fleet_client
from loggos.backups.offsite.survey import all_losses, take_survey
from loggos.base.errors import LoggosError
from loggos.databases.api.endpoints import DB_POSITION
from loggos.fleet.managed.archive_status import POSITION_S

if TYPE_CHECKING:
    from loggos.node.config import NodeConfig
    from loggos.node.state_machine_registry import StateMachineRegistry

_CALL_TIMEOUT_S: Final = 2 * POSITION_S  # the agent itself waits POSITION_S for the primary


async def present_positions(config: NodeConfig, registry: StateMachineRegistry, now_ms: int) -> dict[str, int]:
    """Return the WAL position (LSN) of each running database that seems to lose nothing, or 0 if its primary is silent."""
    safe = {loss.database for loss in all_losses(registry, now_ms, has_leader=True) if loss.lost_ms == 0}
    names = [source.database for source in take_survey(registry, now_ms).sources if source.is_running and source.database in safe]
    positions = await asyncio.gather(*(asyncio.to_thread(_ask_primary, config, name) for name in names))
    return dict(zip(names, positions, strict=True))


def _ask_primary(config: NodeConfig, name: str) -> int:
    try:
        with node_fleet_client(config) as fleet:
            return fleet.send(DB_POSITION(name=name), timeout_s=_CALL_TIMEOUT_S)
    except LoggosError:  # The loss is then counted from the last time that is known to be safe.
        return 0
