"""The route of `loggos db switchover`. It only asks Patroni or Sentinel, which decide who is primary."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final

from loggos.base.errors import LoggosError
from loggos.databases.api.endpoints import DB_SWITCHOVER, Switchover
from loggos.databases.postgres.launch import DatabaseStep
from loggos.databases.postgres.leases import end_leases
from loggos.fleet.agent.calls import Routes
from loggos.fleet.api.workload_rows import find_rows
from loggos.fleet.managed.postgres.names import member_name
from loggos.fleet.managed.registry import is_database
from loggos.node.api import ApiError, Call, route_table, serve

if TYPE_CHECKING:
    from loggos.fleet.agent.managed_parts import Host

TIMEOUT_S: Final = 25.0  # Patroni waits 20 s for the result, and a client 30 s for the agent


class SwitchoverApi:
    """Serves `routes`."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._agent = host.agent
        self.routes: Routes = route_table(serve(DB_SWITCHOVER, self._switch))

    async def _switch(self, call: Call, arguments: Switchover) -> None:
        rows = find_rows(self._agent.machine, call, arguments.name)
        task = next((each for each in rows.live_tasks if each.number == arguments.primary and each.ports), None)
        if not is_database(rows.spec) or task is None:
            raise ApiError(f"replica {arguments.primary} of {rows.name} is not a running database: see `loggos db ls`", 409)
        self._agent.access.record_administration(call.principal, "db switchover", call.client, database=rows.name)
        try:
            if rows.spec.redis is not None:
                from loggos.databases.redis.launch import switch_over

                await switch_over(self._host, task, TIMEOUT_S)
            else:
                server = await DatabaseStep(self._host).server(task)
                await asyncio.to_thread(end_leases, server)
                await asyncio.to_thread(server.api, "/switchover", {"leader": member_name(task.number)}, TIMEOUT_S)
        except (LoggosError, OSError) as error:
            raise ApiError(f"the switchover is not confirmed: {error}. See `loggos db show {rows.name}`", 409) from None
