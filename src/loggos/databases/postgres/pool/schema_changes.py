"""Has a node's pools forget what a change of their database's schema has outdated.

PgBouncer shares a prepared statement among all clients that send its text, and prepares it again on another connection without
telling them. After a table's columns have changed, the statement would fail even for new clients, so the pool's connections to
the database are replaced. If a column has another type, a client would also misread its values, so the clients are disconnected.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

import msgspec

from loggos.databases.postgres.pool.connection import CONSOLE, query
from loggos.fleet.runner.pool_settings import MONITOR, WAIT_S_MAX, PoolSettings

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent

CHECK_S: Final = 2.0
_LOGIN_S: Final = 0.05  # between two looks at whether PgBouncer is signing in to the database
# This returns a `Schema` as JSON unless it has the given digest. health/statements.py knows the query by "loggos_pool".
_SCHEMA: Final = """
SELECT md5(schema) AS digest, CASE WHEN md5(schema) <> '{digest}' THEN schema END AS schema FROM (SELECT jsonb_build_object(
  'tables', (SELECT coalesce(jsonb_object_agg(relnamespace::regnamespace || '.' || relname, ARRAY(
      SELECT jsonb_build_array(attname, atttypid::int8, atttypmod) FROM pg_attribute
      WHERE attrelid = pg_class.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)), '{{}}')
    FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' AND NOT relispartition),
  'settings', ARRAY(SELECT (setdatabase, setrole, setconfig)::text FROM pg_db_role_setting ORDER BY 1))::text AS schema
) loggos_pool
"""

Selection = tuple[str, str | int]  # a table, with the name of one column or the number of all
Types = tuple[int, ...]


class Column(NamedTuple):
    """A column, with the OID of its type. The modifier is a length or a precision."""

    name: str
    type: int
    modifier: int


class Schema(msgspec.Struct, frozen=True):
    """The columns of a database's tables and views, and the settings of its roles, which a session reads only at its start."""

    tables: dict[str, list[Column]]
    settings: list[str]

    def outdates_connections(self, former: Schema) -> bool:
        """Return whether a connection to the database may have outdated statements or settings."""
        return self.settings != former.settings or any(self.tables.get(name) != old for name, old in former.tables.items())

    def results(self) -> Iterator[tuple[Selection, Types]]:
        """Yield the types that a statement gets for each column, and for `*`. A driver notices another number of columns."""
        for table, columns in self.tables.items():
            yield (table, len(columns)), tuple(column.type for column in columns)
            yield from (((table, column.name), (column.type,)) for column in columns)


class ClientMemory:
    """The types that a pool's clients may remember, for as long as any task lives that could have seen them."""

    def __init__(self) -> None:
        self._seen: dict[Selection, tuple[Types, int]] = {}  # each with the latest of those tasks

    def is_outdated(self, former: Schema, present: Schema, tasks: Sequence[int]) -> bool:
        """Record a change of the schema, and return whether a client could misread a result. If so, all must be disconnected."""
        oldest, latest = min(tasks), max(tasks)
        self._seen = {selection: (types, task) for selection, (types, task) in self._seen.items() if task >= oldest}
        self._seen |= {selection: (types, latest) for selection, types in former.results()}
        if all(self._seen[selection][0] == types for selection, types in present.results() if selection in self._seen):
            return False
        self._seen = {}
        return True


class SchemaWatcher:
    """Watches the database of each pool that `running` returns, through that pool. `restart` gets a database and a reason."""

    def __init__(
        self, agent: Agent, running: Callable[[], dict[str, PoolSettings]], restart: Callable[[str, str], Awaitable[None]]
    ) -> None:
        self._agent = agent
        self._running = running
        self._restart = restart
        self._watched: set[str] = set()

    def watch_all(self) -> None:
        """Begin to watch the pools that have started."""
        for name in self._running().keys() - self._watched:
            self._watched.add(name)
            self._agent.env.spawner.spawn(self._watch(name), "pool's schema")

    async def _watch(self, name: str) -> None:
        digest = ""
        known: Schema | None = None
        memory = ClientMemory()
        while pool := self._running().get(name):
            with suppress(OSError, EOFError):  # The next check finds the same change.
                async with asyncio.timeout(WAIT_S_MAX):
                    digest, known = await self._check(name, pool, digest, known, memory)
            await self._until_due(name, pool["clients"])
        self._watched.remove(name)

    async def _until_due(self, name: str, clients: list[int]) -> None:
        """Wait for the next check. A release's first replica follows its migration, and needs the check before it connects."""
        loop = self._agent.env.loop
        due_s = loop.time() + CHECK_S
        while loop.time() < due_s:
            pool = self._running().get(name)
            if pool is None or pool["clients"] != clients:
                return
            await self._agent.changed(min(due_s - loop.time(), CHECK_S))

    async def _check(
        self, name: str, pool: PoolSettings, digest: str, known: Schema | None, memory: ClientMemory
    ) -> tuple[str, Schema | None]:
        """Act on the changes since the `known` schema, and return the present one with its digest."""
        # An unused pool is left alone, so that it opens no connection.
        (users,) = await query(pool, MONITOR, CONSOLE, "SHOW POOLS")
        user = next((row["user"] for row in users if row["user"] in pool["passwords"] and _is_in_use(row)), None)
        if user is None:
            return digest, known
        ((row,),) = await query(pool, user, pool["database"], _SCHEMA.format(digest=digest))
        if row["digest"] == digest:
            return digest, known
        present = msgspec.json.decode(row["schema"], type=Schema)
        if known is not None and memory.is_outdated(known, present, pool["clients"]):
            await self._restart(name, "a column has another type")
        elif known is not None and present.outdates_connections(known):
            await _reconnect(pool)
        return row["digest"], present


def _is_in_use(row: dict[str, str]) -> bool:
    """Return whether a user's row of SHOW POOLS has a client, or a connection to the database."""
    states = ("cl_active", "cl_waiting", "sv_idle", "sv_used")
    return row["database"] != CONSOLE and any(int(row[state]) for state in states)


async def _reconnect(pool: PoolSettings) -> None:
    """Have each connection to the database replaced once it is free. That would abort a login, and so fail arriving queries."""
    while True:
        (users,) = await query(pool, MONITOR, CONSOLE, "SHOW POOLS")
        if not any(int(row["sv_login"]) for row in users):
            break
        await asyncio.sleep(_LOGIN_S)
    await query(pool, MONITOR, CONSOLE, "RECONNECT")
