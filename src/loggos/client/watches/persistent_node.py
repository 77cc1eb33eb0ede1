"""An ephemeral znode that is created again after a lost session or a deletion, like Curator's PersistentNode.

Callers set the desired data, and one background task creates, updates or deletes the znode to match. A caller waits until its
change was applied. This module does not depend on what the znode is for.
"""

from __future__ import annotations

from kazoo.exceptions import KazooException, NodeExistsError, NoNodeError

from loggos.base.errors import ClientError
from loggos.base.limits import FOLLOW_RETRY_S
from loggos.client.connection.driver import ChangeNotifier, Driver
from loggos.client.connection.server_errors import explain_write_error
from loggos.client.connection.session import now_s
from loggos.client.errors import ConnectError, OutcomeUnknown, Refused
from loggos.client.locking.context import RecipeContext


class PersistentNode:
    """An ephemeral znode that is created again whenever it is deleted or its session is lost.

    Call `start`, then `update` any number of times. `update(None)` deletes the znode for good.
    """

    def __init__(self, context: RecipeContext, path: str) -> None:
        self.path = path
        self._context = context
        self._data: bytes | None = None  # the desired data; None if the znode should not exist
        self._desired_number = self._applied_number = 0  # the numbers of the latest change and of the last applied one
        self._error: Refused | None = None
        self._notifier = ChangeNotifier(context.driver)
        self._wakeup = context.background.driver().new_wakeup()

    async def start(self, data: bytes) -> None:
        """Create the znode and wait until it exists. Raises ConnectError, and gives up, after the operation timeout."""
        self._set_desired(data)
        self._context.background.spawn(self._reconcile_loop())
        deadline_s = now_s() + self._context.session.operation_timeout_s
        try:
            is_created = await self._notifier.wait_for(self._is_applied, deadline_s)
        except BaseException:
            self._set_desired(None)
            raise
        if not is_created:
            self._set_desired(None)
            raise ConnectError(f"{self.path} was not created: no server responded; check the cluster, then try again")

    async def update(self, data: bytes | None) -> None:
        """Set the znode's data, or delete the znode if `data` is None, and wait until the server has applied that.

        While disconnected, return at once. The change is then applied after reconnecting.
        """
        if data is not None:
            self._context.session.check_usable()
            if self._data is None:
                raise ClientError(f"the membership {self.path} has ended: join again")
        elif self._data is None:
            return
        self._set_desired(data)
        await self._notifier.wait_for(lambda: self._is_applied() or not self._context.session.connected, None)

    def _set_desired(self, data: bytes | None) -> None:
        self._data = data
        self._error = None
        self._desired_number += 1
        self._wakeup.notify()

    def _is_applied(self) -> bool:
        if self._error is not None:
            raise self._error
        return self._applied_number >= self._desired_number

    async def _reconcile_loop(self) -> None:
        driver = self._context.background.driver()
        wakeup = self._wakeup
        while True:
            await driver.wait_connected(None)
            wakeup.clear()
            number = self._desired_number
            data = self._data
            retry_s: float | None = None
            try:
                if data is None:
                    await self._remove(driver)
                else:
                    await self._ensure_node(driver, data)
                self._error = None
                self._applied_number = number
            except OutcomeUnknown:
                continue
            except KazooException as error:  # a missing permission or an exceeded limit
                parent = self.path.rpartition("/")[0]  # the limit is the parent's or the session's
                self._error = await explain_write_error(driver, parent, error)
                retry_s = now_s() + FOLLOW_RETRY_S
            self._notifier.notify_all()
            if data is None and self._applied_number == self._desired_number:
                return
            await wakeup.wait(retry_s)

    async def _ensure_node(self, driver: Driver, data: bytes) -> None:
        """Make sure that the znode exists with `data`, belongs to this session, and is watched."""
        client = driver.session.client
        while True:
            try:
                found, stat = await driver.call(client.get_async, self.path, self._wakeup.notify)
            except NoNodeError:
                await self._create(driver, data)
                continue
            session_id = driver.session.session_id
            if session_id is None:  # just disconnected: the next request reports it
                continue
            if int(stat.ephemeralOwner) != session_id:  # left by an earlier session that has not expired yet
                await self._remove(driver)
                continue
            if found != data:
                await driver.call(client.set_async, self.path, data)
            return

    async def _create(self, driver: Driver, data: bytes) -> None:
        try:
            await driver.call(driver.session.client.create_async, self.path, data, ephemeral=True, makepath=True)
        except NodeExistsError:
            pass

    async def _remove(self, driver: Driver) -> None:
        try:
            await driver.call(driver.session.client.delete_async, self.path)
        except NoNodeError:
            pass
