"""Ends the relays' leases before a planned stop of the primary, so that they hold further connections.

Clients connect through their node's *relay*, which remembers for LEASE_S that an instance is the primary: that is its *lease*.
A relay renews no lease while Patroni's status shows a scheduled restart. So this module schedules one that never takes place.
The reasons are in docs/decisions/databases.md.
"""

from __future__ import annotations

import logging
import time
from datetime import UTC, datetime, timedelta
from typing import Final

from loggos.databases.postgres.programs import DatabaseError
from loggos.databases.postgres.server import Server
from loggos.fleet.relay.targets import LEASE_S

NOTICE: Final = timedelta(minutes=5)  # covers the checkpoint before a stop; Patroni drops it earlier if PostgreSQL restarts
_NEVER: Final = {"postgres_version": "9.0.0"}  # Patroni restarts only a server that is older

logger = logging.getLogger("loggos.postgres")


def end_leases(server: Server) -> None:
    """Announce a primary's stop in its status, and block until its last lease has expired. A failure is logged.

    The stop is announced by scheduling a restart whose condition never holds, because the relay grants no lease while Patroni
    reports a scheduled restart.
    """
    try:
        status = server.api("/patroni")
        if status["role"] != "primary" or status.get("pause"):  # an upgrade has ended them before its pause
            return
        if "scheduled_restart" in status:  # it may be about to lapse
            server.api("/restart", method="DELETE")
        server.api("/restart", {"schedule": (datetime.now(UTC) + NOTICE).isoformat(), **_NEVER})
        time.sleep(LEASE_S)
    except DatabaseError as error:
        logger.warning("the stop cannot be announced, so connections may be refused: %s", error)
