"""Settings that follow changes: one node of the tree that holds one JSON object, read as a mapping or as the user's own type.

Rules
- Reading costs no request. `value` is whole: all its settings are of one moment.
- Several keys change together or not at all, and whoever changes one leaves the others as they are, also those that this program
  does not know.
- What the type refuses is not written. Where something else wrote it, the last good value stays; `error` and the log say why.
- A writer sees its own write when `update` returns.
Not one node a key: readers would see half of a change.
"""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from kazoo.exceptions import NoNodeError

from loggos.base.limits import VALUE_BYTES_MAX
from loggos.client.connection.driver import Driver, Wakeup, run_sync
from loggos.client.errors import ConfigError
from loggos.client.locking.context import RecipeContext
from loggos.client.watches.cache import WatchedCache, check_callback
from loggos.client.watches.compare_and_set import ABSENT, compare_and_set
from loggos.client.watches.config_schema import ConfigSchema, ShapeError

T = TypeVar("T")
_LOGGER = logging.getLogger("loggos.client")


@dataclass(frozen=True, slots=True)
class _ConfigState(Generic[T]):
    mzxid: int  # the node's mzxid: tells any two states apart
    version: int = field(compare=False)
    value: T | None = field(compare=False)  # the last good one
    error: ConfigError | None = field(compare=False)  # what is wrong with the one that is stored


class BaseConfig(Mapping[str, Any], Generic[T]):
    """What can be read of settings, alike for threads and for asyncio. Read it like a dict, or take the whole `value`."""

    def __init__(self, ground: RecipeContext, path: str, kind: Any) -> None:
        self.path = path
        self._context = ground
        self._schema: ConfigSchema[T] = ConfigSchema(kind)
        self._last_valid: T | None = None
        self._cache = WatchedCache(ground, path, self._read)

    @property
    def value(self) -> T:
        """The settings of one moment. ConfigError when there has never been a good value."""
        state = self._cache.current()
        if state.value is None:
            assert state.error is not None
            raise state.error
        return state.value

    @property
    def version(self) -> int:
        """Grows with each change; -1 while nothing is stored."""
        return self._cache.current().version

    @property
    def error(self) -> ConfigError | None:
        """Why what is stored cannot be used, and `value` is an older one; None when all is well."""
        return self._cache.current().error

    def watch(self, callback: Callable[[T], object]) -> Callable[[T], object]:
        """Call back with the value as it is, and after every change; also as a decorator. Values in between may be left out."""
        check_callback(callback)

        def on_change(state: _ConfigState[T]) -> None:
            if state.error is None and state.value is not None:
                callback(state.value)

        self._cache.watch(on_change)
        return callback

    def __getitem__(self, name: str) -> Any:
        return self._schema.items(self.value)[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._schema.items(self.value))

    def __len__(self) -> int:
        return len(self._schema.items(self.value))

    def __repr__(self) -> str:
        state = self._cache.current()
        return f"<settings at {self.path}, version {state.version}: {state.error or state.value}>"

    # --- following --------------------------------------------------------------------------------------------------------

    async def _read(self, driver: Driver, wakeup: Wakeup) -> _ConfigState[T]:
        client = driver.session.client
        while True:
            try:
                data, stat = await driver.call(client.get_async, self.path, wakeup.notify)
                return self._parse(data, int(stat.mzxid), int(stat.version))
            except NoNodeError:
                if await driver.call(client.exists_async, self.path, wakeup.notify) is None:
                    return self._parse(b"{}", 0, ABSENT)

    def _parse(self, data: bytes, mzxid: int, version: int) -> _ConfigState[T]:
        error = None
        try:
            self._last_valid = self._schema.read(data)
        except ShapeError as reason:
            error = self._error(reason if mzxid else f"none are stored, and not all have a default ({reason})")
            _LOGGER.error("%s", error)
        return _ConfigState(mzxid, version, self._last_valid, error)

    def _error(self, reason: object) -> ConfigError:
        return ConfigError(f"the settings at {self.path} are no {self._schema.name}: {reason}")

    # --- writing: steps ---------------------------------------------------------------------------------------------------

    async def _write(self, change: Callable[[dict[str, Any]], dict[str, Any]], version: int | None = None) -> None:
        def rewritten(data: bytes | None) -> bytes:
            try:
                new = self._schema.write(change(self._schema.raw(data or b"{}")))
            except ShapeError as reason:
                raise ConfigError(f"nothing was written to {self.path}: {reason}") from reason
            if len(new) > VALUE_BYTES_MAX:
                raise ConfigError(
                    f"nothing was written to {self.path}: it would have {len(new)} bytes, and a node holds {VALUE_BYTES_MAX}; "
                    "use several paths"
                )
            return new

        await compare_and_set(self._context.driver, self.path, rewritten, version)
        await self._cache.refresh()


class Config(BaseConfig[T]):
    """`settings = cluster.config("/config/shop", Shop)`; `settings.value.limit`, `settings["limit"]`."""

    def update(self, changes: Mapping[str, Any] | None = None, /, **settings: Any) -> None:
        """Change these settings together, and no other. ConfigError: the type refuses it, and nothing was written."""
        run_sync(self._write(lambda raw: self._schema.updated(raw, {**(changes or {}), **settings})))

    def remove(self, *names: str) -> None:
        """Take settings out, so that their defaults hold."""
        run_sync(self._write(lambda raw: self._schema.without(raw, names)))

    def replace(self, value: T, *, version: int | None = None) -> None:
        """Write all settings. `version`: only over this one, else VersionChanged."""
        run_sync(self._write(lambda raw: self._schema.replaced(raw, value), version))

    def changes(self) -> Iterator[T]:
        """The value as it is, then each later one as it comes; values in between may be left out. Ends with the Cluster."""
        for state in self._cache.states():
            if state.error is None and state.value is not None:
                yield state.value


class AsyncConfig(BaseConfig[T]):
    """`settings = await cluster.config("/config/shop", Shop)`: the same for asyncio. Reading needs no `await`."""

    async def update(self, changes: Mapping[str, Any] | None = None, /, **settings: Any) -> None:
        """Change these settings together, and no other. ConfigError: the type refuses it, and nothing was written."""
        await self._write(lambda raw: self._schema.updated(raw, {**(changes or {}), **settings}))

    async def remove(self, *names: str) -> None:
        """Take settings out, so that their defaults hold."""
        await self._write(lambda raw: self._schema.without(raw, names))

    async def replace(self, value: T, *, version: int | None = None) -> None:
        """Write all settings. `version`: only over this one, else VersionChanged."""
        await self._write(lambda raw: self._schema.replaced(raw, value), version)

    async def changes(self) -> AsyncIterator[T]:
        """The value as it is, then each later one as it comes; values in between may be left out. Ends with the Cluster."""
        async for state in self._cache.async_states():
            if state.error is None and state.value is not None:
                yield state.value


def open_config(context: RecipeContext, path: str, kind: Any) -> Config[Any]:
    """The settings at a path, read once at least."""
    config: Config[Any] = context.get_or_create(("config", path, kind), lambda: Config(context, path, kind))
    run_sync(config._cache.wait_loaded())
    return config


async def open_async_config(context: RecipeContext, path: str, kind: Any) -> AsyncConfig[Any]:
    """The same on an event loop."""
    config: AsyncConfig[Any] = context.get_or_create(("config", path, kind), lambda: AsyncConfig(context, path, kind))
    await config._cache.wait_loaded()
    return config
