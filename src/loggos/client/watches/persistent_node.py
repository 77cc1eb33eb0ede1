"""An ephemeral node that is there as long as it is wanted: it comes back by itself after a lost session, or when it is deleted.

How: what is wanted is noted here, and one piece of background work makes the tree so, again and again. Whoever changed the wish
waits until that was done. Must not know: what the node is for. Source: Curator's PersistentNode.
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
    """`appear`, then `change` as often as you like; after `change(None)` it has had its day."""

    def __init__(self, context: RecipeContext, path: str) -> None:
        self.path = path
        self._context = context
        self._data: bytes | None = None  # what is wanted
        self._desired_number = self._applied_number = 0  # numbers of the newest wish, and of the one that was last carried out
        self._error: Refused | None = None
        self._notifier = ChangeNotifier(context.driver)
        self._wakeup = context.background.driver().new_wakeup()

    async def start(self, data: bytes) -> None:
        """Until the node is there. ConnectError: it is not, for want of a server, and will not be."""
        self._set_desired(data)
        self._context.background.spawn(self._reconcile_loop())
        deadline_s = now_s() + self._context.session.operation_timeout_s
        try:
            there = await self._notifier.wait_for(self._is_applied, deadline_s)
        except BaseException:
            self._set_desired(None)
            raise
        if not there:
            self._set_desired(None)
            raise ConnectError(f"{self.path} was not made: no server answers; check the cluster, then try again")

    async def update(self, data: bytes | None) -> None:
        """Until the node has other data, or is gone for good (None). Without a connection that is done with the next one."""
        if data is not None:
            self._context.session.check_usable()
            if self._data is None:
                raise ClientError(f"{self.path} was given up: join again")
        elif self._data is None:
            return
        self._set_desired(data)
        await self._notifier.wait_for(lambda: self._is_applied() or not self._context.session.connected, None)

    def _set_desired(self, data: bytes | None) -> None:
        self._data, self._error = data, None
        self._desired_number += 1
        self._wakeup.notify()

    def _is_applied(self) -> bool:
        if self._error is not None:
            raise self._error
        return self._applied_number >= self._desired_number

    async def _reconcile_loop(self) -> None:
        driver, wakeup = self._context.background.driver(), self._wakeup
        while True:
            await driver.wait_connected(None)
            wakeup.clear()
            number, data = self._desired_number, self._data
            retry_s: float | None = None
            try:
                if data is None:
                    await self._remove(driver)
                else:
                    await self._ensure_node(driver, data)
                self._error, self._applied_number = None, number
            except OutcomeUnknown:
                continue
            except KazooException as error:  # rights, a limit, a quota
                parent = self.path.rpartition("/")[0]  # which may be full; or the session has too many such nodes
                self._error, retry_s = await explain_write_error(driver, parent, error), now_s() + FOLLOW_RETRY_S
            self._notifier.notify_all()
            if data is None and self._applied_number == self._desired_number:
                return
            await wakeup.wait(retry_s)

    async def _ensure_node(self, driver: Driver, data: bytes) -> None:
        """The node with its data, owned by this session, with a watch on it."""
        client = driver.session.client
        while True:
            try:
                found, stat = await driver.call(client.get_async, self.path, self._wakeup.notify)
            except NoNodeError:
                await self._create(driver, data)
                continue
            session_id = driver.session.session_id
            if session_id is None:  # disconnected just now: the next call says so
                continue
            if int(stat.ephemeralOwner) != session_id:  # of an earlier session, which has not ended yet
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
