"""A place in a fair queue: one ephemeral sequential znode per contender; who has the lowest sequence number is first.

Rules: creating a place survives a lost reply: its name begins with a fresh GUID, and after an unknown outcome it is looked for
(after a `sync`, so that a follower that lags cannot hide it) before another one is made. A place that is given up is always
removed, if need be later (watchdog.py): a forgotten one would block the queue for as long as this session lives. A contender
watches only the one before it. Names are those of kazoo's own Lock, or of another client's that is to be excluded on the same
path (node_names.py); a queue in which somebody would not wait for us is refused.

Not kazoo's Lock, because it may return True for a node of an ended session, waits without bound while disconnected, looks for its
node without `sync`, and leaves its node behind if that clean-up meets a broken connection.
Source: ZooKeeper recipes (locks); Curator's protected creation; consensus-pitfalls 25.
"""

from __future__ import annotations

import uuid
from dataclasses import dataclass
from typing import Any

from kazoo.exceptions import KazooException, NoNodeError

from loggos.base.limits import CONTAINER_TRIES_MAX, FOREIGN_NODES_CHECKED_MAX
from loggos.client.connection.driver import Driver
from loggos.client.connection.server_errors import explain_lock_error
from loggos.client.errors import QueueMixed
from loggos.client.locking.containers import ensure_container
from loggos.client.locking.node_names import (
    KAZOO,
    ForeignNode,
    NodeNaming,
    in_order,
    incompatible_nodes,
    predecessor,
    suspect_nodes,
)
from loggos.client.timeouts import now_s


@dataclass(slots=True)
class LockNode:
    """A contender's znode. `confirmed_s`: when the last request was sent whose answer proves that it was there."""

    parent: str
    name: str
    guid: str  # what its name begins with, and no other's
    token: int  # its creation zxid: increases with the place in line
    owner: int  # the session that it lives and dies with
    epoch: int  # of this client's sessions
    confirmed_s: float
    naming: NodeNaming = KAZOO
    children_reply: Any = None  # kazoo's answer to a first look at the queue, which was sent right behind the creation

    @property
    def path(self) -> str:
        return child_path(self.parent, self.name)


def child_path(parent: str, name: str) -> str:
    return f"{parent.rstrip('/')}/{name}"


async def find_nodes(driver: Driver, parent: str, guid: str) -> list[str]:
    """Names of the nodes that were made under a GUID, whatever became of the replies; first in line first."""
    client = driver.session.client
    await driver.call(client.sync_async, parent)
    try:
        children = await driver.call(client.get_children_async, parent)
    except NoNodeError:
        return []
    names = [name for name in children if name.startswith(guid)]
    return in_order(names) or names


async def remove_nodes(driver: Driver, parent: str, guid: str) -> None:
    """Remove every node made under a GUID. OutcomeUnknown: ask again."""
    for name in await find_nodes(driver, parent, guid):
        try:
            await driver.call(driver.session.client.delete_async, child_path(parent, name))
        except NoNodeError:
            pass


class NodeCreator:
    """Getting one place in a queue, in as many attempts as the connection needs."""

    def __init__(self, driver: Driver, parent: str, identifier: bytes, naming: NodeNaming = KAZOO) -> None:
        self.driver, self.client = driver, driver.session.client
        self.parent, self.identifier, self.naming = parent, identifier, naming
        self.guid = naming.prefix(uuid.uuid4())
        self.epoch = driver.session.epoch
        self.maybe_created = False  # a create was sent whose reply has not been seen
        self.sent_s = 0.0  # when the request was sent whose answer shows the place
        self.children_reply: Any = None

    async def attempt(self) -> LockNode | None:
        """Make the place, or find the one already made. None: the session changed under it; begin afresh. OutcomeUnknown: try
        again. LockRefused: the server does not want it.
        """
        self.sent_s, self.children_reply = now_s(), None
        created = await self._find_created() if self.maybe_created else None
        if created is None:
            created = await self._create_with_parents()
        name, stat = created
        if self.driver.session.epoch != self.epoch:
            return None
        token, owner = int(stat.czxid), int(stat.ephemeralOwner)
        return LockNode(self.parent, name, self.guid, token, owner, self.epoch, self.sent_s, self.naming, self.children_reply)

    async def _create_with_parents(self) -> tuple[str, Any]:
        try:
            for _ in range(CONTAINER_TRIES_MAX):
                try:
                    return await self._create()
                except NoNodeError:  # never made, or a container that went while nobody stood in it
                    await ensure_container(self.driver, self.parent)
            return await self._create()
        except KazooException as error:
            self.maybe_created = False
            raise await explain_lock_error(self.driver, self.parent, error) from error

    async def _create(self) -> tuple[str, Any]:
        self.driver.session.check_usable()
        prefix = child_path(self.parent, self.guid + self.naming.marker)
        self.maybe_created, self.sent_s = True, now_s()
        created = self.client.create_async(prefix, self.identifier, ephemeral=True, sequence=True, include_data=True)
        self.children_reply = self.client.get_children_async(
            self.parent
        )  # most locks are free: one way to the server and back is enough
        path, stat = await self.driver.wait_for_reply(created)
        return path.rsplit("/", 1)[1], stat

    async def _find_created(self) -> tuple[str, Any] | None:
        names = await find_nodes(self.driver, self.parent, self.guid)
        for name in names[:1]:
            stat = await self.driver.call(self.client.exists_async, child_path(self.parent, name))
            if stat is not None:
                return name, stat
        return None


class QueueWaiter:
    """Waiting at a place until it is first, watching only the predecessor."""

    def __init__(self, driver: Driver, node: LockNode) -> None:
        self.driver, self.client, self.node = driver, driver.session.client, node
        self.ahead: str | None = None  # whom we wait for
        self._harmless: set[str] = set()  # suspects that turned out to be no contenders

    async def is_first(self) -> bool | None:
        """Is the place first in line? None: it is gone. OutcomeUnknown: ask again. QueueMixed: others would not wait for it."""
        try:
            children = await self._children()
        except NoNodeError:
            return None
        if self.node.name not in children:
            return None
        await self._check_contenders(children)
        self.ahead = predecessor(children, self.node.name)
        return self.ahead is None

    async def _children(self) -> list[str]:
        """All that lies in the queue's folder."""
        children_reply, self.node.children_reply = self.node.children_reply, None
        if children_reply is None:
            children_reply = self.client.get_children_async(self.node.parent)
        children: list[str] = await self.driver.wait_for_reply(children_reply)
        return children

    async def wait(self, deadline_s: float | None) -> None:
        """Until the predecessor's node or the connection changes, or the deadline passes."""
        assert self.ahead is not None
        session, wakeup, path = self.driver.session, self.driver.new_wakeup(), child_path(self.node.parent, self.ahead)
        with session.subscribed(path, wakeup.notify):
            try:  # not `exists`: it would leave a watch on a node that is gone
                await self.driver.call(self.client.get_async, path, session.on_watch_event)
            except NoNodeError:
                return
            await wakeup.wait(deadline_s)

    async def confirm(self) -> bool | None:
        """Does the place stand on the leader's word? After a wait the answer of a follower that lags is not enough."""
        sent_s = now_s()
        await self.driver.call(self.client.sync_async, self.node.path)
        stat = await self.driver.call(self.client.exists_async, self.node.path)
        if stat is None or int(stat.czxid) != self.node.token:
            return None
        self.node.confirmed_s = sent_s
        return True

    async def _check_contenders(self, children: list[str]) -> None:
        """Raise QueueMixed when somebody in the queue would not wait for this place, or may be a contender of an unknown make."""
        for conflict in incompatible_nodes(children, self.node.naming):
            raise await self._mixed_error(conflict)
        unchecked = [suspect for suspect in suspect_nodes(children) if suspect.name not in self._harmless][
            :FOREIGN_NODES_CHECKED_MAX
        ]
        for suspect in unchecked:
            found = await self.driver.call(self.client.exists_async, self.node.parent + suspect.proof)
            if suspect.is_proven_by(found):
                raise await self._mixed_error(suspect)
            self._harmless.add(suspect.name)

    async def _mixed_error(self, conflict: ForeignNode) -> QueueMixed:
        path = child_path(self.node.parent, conflict.name)
        try:
            data, stat = await self.driver.call(self.client.get_async, path)
            owner = f"session 0x{int(stat.ephemeralOwner):x}, data {data[:80]!r}"
        except KazooException:
            owner = "gone meanwhile"
        return QueueMixed(
            f"in the queue at {self.node.parent} stands {conflict.name} ({owner}), a node {conflict.origin}: "
            f"both could hold; {conflict.advice}"
        )
