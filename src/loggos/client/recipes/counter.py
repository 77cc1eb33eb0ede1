"""A shared integer that counts exactly: every `add` that returned was applied once, in spite of lost replies (exactly_once.py).

The znode's data is the number in decimal, as kazoo's Counter writes it; its children are tickets.
Not kazoo's Counter: it repeats after a lost connection, and then counts twice.
"""

from __future__ import annotations

from kazoo.exceptions import BadVersionError, KazooException, NodeExistsError, NoNodeError

from loggos.base.errors import ClientError
from loggos.client.connection.driver import Driver, run_sync
from loggos.client.connection.retry import read_with_retry
from loggos.client.connection.server_errors import explain_write_error
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.client.recipes.exactly_once import WriteMarker
from loggos.client.timeouts import accepts_timeout_s, now_s, parse_timeout


class BaseCounter:
    """How a counter counts, alike for threads and for asyncio."""

    def __init__(self, steps: Driver, path: str, initial: int = 0) -> None:
        self.path = path
        self._driver, self._client, self._initial = steps, steps.session.client, initial
        self._mutex = steps.new_mutex()
        self._marker = WriteMarker(steps, path)

    async def _value(self) -> int:
        return await read_with_retry(self._driver, self._read_newest, self.path)

    async def _read_newest(self) -> int:
        await self._driver.call(self._client.sync_async, self.path)
        return (await self._read())[0]

    async def _add(self, delta: int, seconds: float | None) -> int:
        if not isinstance(delta, int):
            raise ClientError(f"{delta!r} cannot be added to the counter at {self.path}: it holds whole numbers")
        deadline_s = None if seconds is None else now_s() + seconds
        async with self._mutex:
            while True:
                if not await self._driver.wait_connected(deadline_s):
                    raise ConnectError(
                        f"nothing was added to the counter at {self.path} within {seconds:g} s: no server was reachable; "
                        "check the cluster, then try again"
                    )
                try:
                    added = await self._attempt(delta, deadline_s)
                except KazooException as error:
                    raise await explain_write_error(self._driver, self.path, error) from error
                if added is not None:
                    return added

    async def _attempt(self, delta: int, deadline_s: float | None) -> int | None:
        """The new number, or None when nothing was applied: try again."""
        try:
            await self._prepare()
            number, version = await self._read()
        except OutcomeUnknown:
            return None  # no write of the counter is under way
        request = self._client.transaction()
        request.set_data(self.path, b"%d" % (number + delta), version)
        rejection = await self._marker.commit(request, f"an addition to the counter at {self.path}", deadline_s)
        if rejection is None:
            return number + delta
        if rejection.cause is None or isinstance(rejection.cause, BadVersionError | NoNodeError):
            return None  # another was faster
        raise rejection.cause

    async def _prepare(self) -> None:
        try:
            await self._marker.prepare()
        except NoNodeError:
            await self._create_counter()
            await self._marker.prepare()

    async def _create_counter(self) -> None:
        try:
            await self._driver.call(self._client.create_async, self.path, b"%d" % self._initial, makepath=True)
        except NodeExistsError:
            pass

    async def _read(self) -> tuple[int, int]:
        try:
            data, stat = await self._driver.call(self._client.get_async, self.path)
        except NoNodeError:
            await self._create_counter()
            data, stat = await self._driver.call(self._client.get_async, self.path)
        try:
            return int(data or b"0"), int(stat.version)
        except ValueError as error:
            raise ClientError(
                f"the node {self.path} holds {data[:40]!r}, which is no number: it is not a counter; use another path"
            ) from error


class Counter(BaseCounter):
    """`cluster.counter("/counters/jobs").add(1)`. Threads may share one."""

    @property
    def value(self) -> int:
        """The number now: not older than any `add` that returned before, anywhere (a `sync` goes first)."""
        return run_sync(self._value())

    @accepts_timeout_s
    def add(self, delta: int = 1, timeout: float | None = None) -> int:
        """Add, and give the number just after. OutcomeUnknown: the session ended on the way; applied once or not at all."""
        return run_sync(self._add(delta, parse_timeout(timeout)))


class AsyncCounter(BaseCounter):
    """`await cluster.counter("/counters/jobs").add(1)`. Tasks may share one."""

    async def value(self) -> int:
        """The number now: not older than any `add` that returned before, anywhere (a `sync` goes first)."""
        return await self._value()

    async def add(self, delta: int = 1) -> int:
        """Add, and give the number just after. OutcomeUnknown: the session ended on the way; applied once or not at all.

        For ever, if no server is in reach: `asyncio.timeout` ends it. Who is cancelled has added once or not at all.
        """
        return await self._add(delta, None)
