"""Writes that are applied once, although the answer to them may get lost.

How: each of them is a multi that also writes this client's *ticket*, an ephemeral node of its own. After an unknown outcome the
ticket's version tells whether the multi was applied. Only if the session ended as well, and the ticket with it, is the outcome
truly unknown: then OutcomeUnknown is raised, and nothing is repeated.
Must not know: what is written.
"""

from __future__ import annotations

import uuid
from typing import Any, NamedTuple

from kazoo.exceptions import KazooException

from loggos.client.connection.driver import Driver
from loggos.client.errors import OutcomeUnknown
from loggos.client.locking.guarded import first_failure


class WriteRejection(NamedTuple):
    """Nothing was applied. `cause`: the error of the caller's own operation that failed; None: ask again."""

    cause: KazooException | None


class WriteMarker:
    """For one write at a time."""

    def __init__(self, driver: Driver, parent: str) -> None:
        self._driver, self._client = driver, driver.session.client
        self._parent = parent
        self._path: str | None = None
        self._version = 0
        self._epoch = -1

    async def prepare(self) -> None:
        """To be called before what is to be written is read. NoNodeError: the folder is not there."""
        epoch = self._driver.session.epoch
        if self._path is None or self._epoch != epoch:
            path = f"{self._parent}/{uuid.uuid4().hex}"
            await self._driver.call(self._client.create_async, path, b"", ephemeral=True)
            self._path, self._version, self._epoch = path, 0, epoch

    async def commit(self, request: Any, failure: str, deadline_s: float | None = None) -> WriteRejection | None:
        """Apply kazoo's transaction. None: applied. OutcomeUnknown, which begins with `failure`: applied once or not at all."""
        assert self._path is not None, "`prepare` comes before"
        request.set_data(self._path, b"", self._version)
        try:
            results = await self._driver.call(request.commit_async)
        except OutcomeUnknown:
            return None if await self._was_applied(failure, deadline_s) else WriteRejection(None)
        except BaseException:  # interrupted or cancelled: whether the ticket moved is not known
            self.drop()
            raise
        failed = first_failure(results)
        if failed is None:
            self._version += 1
            return None
        if failed[0] == len(results) - 1:  # the ticket itself: it went with its session
            self._path = None
            return WriteRejection(None)
        return WriteRejection(failed[1])

    def drop(self) -> None:
        """Take another one next time."""
        path, self._path = self._path, None
        if path is not None and self._driver.session.connected:
            self._client.delete_async(path)  # else it goes with the session

    async def _was_applied(self, failure: str, deadline_s: float | None) -> bool:
        """Did the ticket move?"""
        while await self._driver.wait_connected(deadline_s):
            try:
                await self._driver.call(self._client.sync_async, self._path)
                stat = await self._driver.call(self._client.exists_async, self._path)
            except OutcomeUnknown:
                continue
            if stat is None:
                self._path = None
                raise OutcomeUnknown(f"{failure} was applied once or not at all: the session ended meanwhile")
            applied = int(stat.version) > self._version
            self._version = int(stat.version)
            return applied
        self.drop()
        raise OutcomeUnknown(f"{failure} was applied once or not at all: the connection was lost")
