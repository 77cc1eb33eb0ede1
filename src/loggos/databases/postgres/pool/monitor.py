"""Reads the counters of a node's pools for the history, and has a pool restarted that hangs or keeps a former login."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from loggos.databases.postgres.pool.connection import CONSOLE, Rows, query
from loggos.databases.postgres.pool.schema_changes import SchemaWatcher
from loggos.fleet.history.series import Key
from loggos.fleet.runner.interface import RunnerUnavailableError
from loggos.fleet.runner.pool_settings import MONITOR, PoolSettings

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

READ_S: Final = 5.0  # between two readings, and also the longest that one may take
SILENT_READINGS_MAX: Final = 6  # in a row, which is a minute. PgBouncer answers at once however many transactions wait.
_CONNECTED: Final = ("sv_active", "sv_idle", "sv_used", "sv_tested")

logger = logging.getLogger("loggos.fleet")


class Waited(NamedTuple):
    """The total of the waits that had ended at some time."""

    at_s: float
    total_s: float


def metrics_of(pools: Rows, size: int, before: Waited, after: Waited) -> dict[str, float]:
    """Return the metrics of one PgBouncer. `pools` has a row for each user, who may have `size` connections.

    Transactions also wait while there is no primary. That is no scarcity, so waits count only if a user has all connections.
    """
    full = [row for row in pools if sum(int(row[state]) for state in _CONNECTED) >= size]
    mean_waiting = (after.total_s - before.total_s) / (after.at_s - before.at_s) if full else 0.0
    return {
        "pool_clients": sum(int(row["cl_active"]) + int(row["cl_waiting"]) for row in pools),
        "pool_connections": sum(int(row["sv_active"]) for row in pools),
        "pool_size": size * max(sum(1 for row in pools if _has_clients(row)), 1),
        "pool_waiting": max(mean_waiting, sum(int(row["cl_waiting"]) for row in full)),
    }


def _has_clients(row: Mapping[str, str]) -> bool:
    return int(row["cl_active"]) + int(row["cl_waiting"]) > 0


class PoolMonitor:
    """Keeps the latest metrics of the node's pools in `values`. `running` returns the settings and the port of each."""

    def __init__(
        self, agent: Agent, running: Callable[[], dict[str, PoolSettings]], restart: Callable[[str], Awaitable[None]]
    ) -> None:
        self.values: dict[Key, float] = {}
        self._clock = agent.env.clock
        self._running = running
        self._restart = restart
        self._waited: dict[str, Waited] = {}
        self._silent = Counter[str]()
        self._schemas = SchemaWatcher(agent, running, self._replace)
        agent.env.spawner.spawn(self._run(), "pool monitor")

    async def _run(self) -> None:
        while True:
            await asyncio.sleep(READ_S)
            self._schemas.watch_all()
            running = self._running()
            self._waited = {name: waited for name, waited in self._waited.items() if name in running}
            readings = await asyncio.gather(*(self._read(name, pool) for name, pool in running.items()))
            self.values = {key: value for reading in readings for key, value in reading.items()}

    async def _read(self, name: str, pool: PoolSettings) -> dict[Key, float]:
        try:
            async with asyncio.timeout(READ_S):
                pools, stats = await query(pool, MONITOR, CONSOLE, "SHOW POOLS", "SHOW STATS")
        except TimeoutError:
            self._silent[name] += 1
            if self._silent[name] >= SILENT_READINGS_MAX:
                await self._replace(name, "it does not answer")
            return {}
        except OSError, EOFError:  # It is being restarted, or has as many clients as it allows.
            return {}
        del self._silent[name]
        pools = [row for row in pools if row["database"] == pool["database"]]
        # The settings are read again, because a rotation may have added a user meanwhile.
        users = pool["passwords"].keys() | self._running().get(name, pool)["passwords"].keys()
        if any(_has_clients(row) and row["user"] not in users for row in pools):
            await self._replace(name, "a client is still signed in with a former login")
        total_us = sum(int(row["total_wait_time"]) for row in stats if row["database"] == pool["database"])
        after = Waited(self._clock.monotonic(), total_us / 1e6)
        before = self._waited.get(name, Waited(after.at_s - READ_S, after.total_s))
        self._waited[name] = after
        return {Key("service", name, metric): value for metric, value in metrics_of(pools, pool["size"], before, after).items()}

    async def _replace(self, name: str, reason: str) -> None:
        logger.warning("a pool is restarted", {"database": name, "reason": reason})
        del self._silent[name]
        with suppress(RunnerUnavailableError):  # No PgBouncer outlives its runner.
            await self._restart(name)
