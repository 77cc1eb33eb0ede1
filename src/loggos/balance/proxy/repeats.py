"""Decides where a request may go after a replica, the *suspect*, has received it and dropped the connection.

The request may have crashed the suspect, and must then not reach the service's last replica. But the loss of the suspect's node
looks the same at first, and must not fail the request. So while only one other replica is left, the request waits for evidence:

| evidence                                             | meaning                        | the request goes      |
|------------------------------------------------------|--------------------------------|-----------------------|
| the suspect accepts a connection                     | it has survived, or restarted  | to the suspect        |
| its node is silent                                   | the node is lost               | to the last replica   |
| it was draining                                      | the fleet has stopped it       | to the last replica   |
| its live node has unpublished it                     | it has crashed                 | nowhere               |
| none of these within `crash_report_s`                | the node is lost               | to the last replica   |
| the same on a fixed route, but its host refuses      | it has crashed                 | nowhere               |

The time limit is needed because a cluster without a quorum lists no node as silent. A fixed route has no node to report a crash.
"""

from __future__ import annotations

import asyncio
from time import monotonic
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.balance.proxy.routing import Service
    from loggos.balance.proxy.settings import Settings
    from loggos.balance.proxy.upstream import Upstream, UpstreamConnection


class LastReplicaError(Exception):
    """The request may have crashed a replica, and only one other is left."""


class Suspect:
    """The replica of `service` that dropped a request at `now_s`."""

    __slots__ = ("_service", "_settings", "_until_s", "replica")

    def __init__(self, replica: Upstream, service: Service, settings: Settings, now_s: float) -> None:
        self.replica = replica
        self._service = service
        self._settings = settings
        self._until_s = now_s + settings.crash_report_s

    async def clearance(self) -> UpstreamConnection | None:
        """Wait until the request may be repeated. Return a connection to the suspect, or None if any replica may get it.

        Raises LastReplicaError.
        """
        replica = self.replica
        while True:
            # The first pause lets the other processes of a failing node end, so that none of them uses up the one repeat.
            await asyncio.sleep(self._settings.tick_s)
            if not self._endangers_last_replica():
                return None
            if not replica.is_published:
                if replica.is_silent or replica.has_drained:
                    return None
                raise LastReplicaError
            is_refused = False
            try:
                connection = await replica.connect(self._settings.connect_s)
            except OSError as error:
                is_refused = isinstance(error, ConnectionRefusedError)
            else:
                if replica.is_published:
                    return connection
                connection.abort()
            if replica.is_published and monotonic() >= self._until_s:
                if is_refused and replica.is_fixed:
                    raise LastReplicaError
                return None

    def _endangers_last_replica(self) -> bool:
        """Return whether the service has other replicas, of which at most one accepts connections."""
        service = self._service
        others = [service.replicas[address] for address in service.usable if address != self.replica.address]
        return bool(others) and sum(not each.is_ejected for each in others) < 2
