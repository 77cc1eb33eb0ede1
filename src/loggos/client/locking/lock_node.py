"""Lock nodes: each contender creates an ephemeral sequential znode, and the lowest sequence number holds the lock.

- Creation survives a lost reply. The name starts with a fresh GUID, which is searched for before another node is created. A
  `sync` precedes the search, so a lagging follower cannot hide the node.
- An abandoned node is always deleted, later if necessary (watchdog.py). Otherwise it would block the queue for the rest of the
  session.
- Each contender watches only its predecessor.
- Names follow kazoo's Lock or another library's scheme (node_names.py). A queue with an incompatible contender is rejected.

kazoo's own Lock is not used, because it may return True for the node of an expired session, waits without limit while
disconnected, searches for its node without a `sync`, and leaks its node if the connection breaks during cleanup.

Sources: the lock recipe in ZooKeeper's documentation; Curator's protected mode.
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
from loggos.client.locking.guarded import GUARD_VERSION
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
    """The ephemeral sequential znode with which a client holds or waits for a lock.

    `confirmed_s` is the latest time at which the znode is known to have existed: when the last request that found it was sent.
    """

    parent: str
    name: str
    guid: str  # the unique prefix of its name
    token: int  # its creation zxid, which increases along the queue
    owner: int  # the id of the session that owns it
    epoch: int  # the client's session epoch at its creation
    confirmed_s: float
    naming: NodeNaming = KAZOO
    children_reply: Any = None  # the pending list of contenders, requested right after the creation

    @property
    def path(self) -> str:
        """The path of the znode."""
        return child_path(self.parent, self.name)


def child_path(parent: str, name: str) -> str:
    """Return the path of the child `name` of `parent`."""
    return f"{parent.rstrip('/')}/{name}"


def is_unchanged(stat: Any, token: int) -> bool:
    """Return whether `stat`, the result of `exists`, shows the lock znode with the fencing token `token`, as it was created."""
    return stat is not None and int(stat.czxid) == token and int(stat.version) == GUARD_VERSION


async def find_nodes(driver: Driver, parent: str, guid: str) -> list[str]:
    """Return the names of the children of `parent` that start with `guid`, in sequence order, read after a `sync`.

    This finds a lock znode that was created although the reply to its creation was lost.
    """
    client = driver.session.client
    await driver.call(client.sync_async, parent)
    try:
        children = await driver.call(client.get_children_async, parent)
    except NoNodeError:
        return []
    names = [name for name in children if name.startswith(guid)]
    return in_order(names) or names


async def remove_nodes(driver: Driver, parent: str, guid: str) -> None:
    """Delete the lock znodes under `parent` whose names start with `guid`. If this raises OutcomeUnknown, call it again."""
    for name in await find_nodes(driver, parent, guid):
        try:
            await driver.call(driver.session.client.delete_async, child_path(parent, name))
        except NoNodeError:
            pass


class NodeCreator:
    """Creates exactly one ephemeral sequential znode for a lock, even if connection losses force several attempts."""

    def __init__(self, driver: Driver, parent: str, identifier: bytes, naming: NodeNaming = KAZOO) -> None:
        self.driver = driver
        self.client = driver.session.client
        self.parent = parent
        self.identifier = identifier
        self.naming = naming
        self.guid = naming.prefix(uuid.uuid4())
        self.epoch = driver.session.epoch
        self.maybe_created = False  # a create request was sent, so a node may exist
        self.sent_s = 0.0  # when the request was sent whose reply shows the node
        self.children_reply: Any = None

    async def attempt(self) -> LockNode | None:
        """Create the lock's znode, or find the one that an earlier attempt created. Return None if the session has ended.

        If this raises OutcomeUnknown, call it again. Raises LockRefused if the server rejects the znode.
        """
        self.sent_s = now_s()
        self.children_reply = None
        created = await self._find_created() if self.maybe_created else None
        if created is None:
            created = await self._create_with_parents()
        name, stat = created
        if self.driver.session.epoch != self.epoch:
            return None
        token = int(stat.czxid)
        owner = int(stat.ephemeralOwner)
        return LockNode(self.parent, name, self.guid, token, owner, self.epoch, self.sent_s, self.naming, self.children_reply)

    async def _create_with_parents(self) -> tuple[str, Any]:
        try:
            for _ in range(CONTAINER_TRIES_MAX):
                try:
                    return await self._create()
                except NoNodeError:  # the parent never existed, or was an empty container and got deleted
                    await ensure_container(self.driver, self.parent)
            return await self._create()
        except KazooException as error:
            self.maybe_created = False
            raise await explain_lock_error(self.driver, self.parent, error) from error

    async def _create(self) -> tuple[str, Any]:
        self.driver.session.check_usable()
        prefix = child_path(self.parent, self.guid + self.naming.marker)
        self.maybe_created = True
        self.sent_s = now_s()
        created = self.client.create_async(prefix, self.identifier, ephemeral=True, sequence=True, include_data=True)
        self.children_reply = self.client.get_children_async(self.parent)  # pipelined, so that a free lock takes one round trip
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
    """Waits until a lock node is first in its queue, watching only its predecessor."""

    def __init__(self, driver: Driver, node: LockNode) -> None:
        self.driver = driver
        self.client = driver.session.client
        self.node = node
        self.ahead: str | None = None  # the predecessor's name
        self._harmless: set[str] = set()  # suspect nodes that turned out not to be contenders

    async def is_first(self) -> bool | None:
        """Return whether this client's znode is first in the lock's queue, or None if the znode has been deleted.

        If this raises OutcomeUnknown, call it again. Raises QueueMixed if an incompatible lock library uses the same path.
        """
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
        """Return the names of all children of the lock's path."""
        children_reply, self.node.children_reply = self.node.children_reply, None
        if children_reply is None:
            children_reply = self.client.get_children_async(self.node.parent)
        children: list[str] = await self.driver.wait_for_reply(children_reply)
        return children

    async def wait(self, deadline_s: float | None) -> None:
        """Wait until the preceding znode in the lock's queue or the connection's state changes, or `deadline_s` passes."""
        assert self.ahead is not None
        session = self.driver.session
        wakeup = self.driver.new_wakeup()
        path = child_path(self.node.parent, self.ahead)
        with session.subscribed(path, wakeup.notify):
            try:  # `exists` would leave a watch on a node that is already gone
                await self.driver.call(self.client.get_async, path, session.on_watch_event)
            except NoNodeError:
                return
            await wakeup.wait(deadline_s)

    async def confirm(self) -> bool | None:
        """Check with `sync` and `exists` that this client's lock znode still exists. Return True, or None if it has been deleted.

        This is needed after waiting for the lock, because the connected server may be a lagging follower.
        """
        sent_s = now_s()
        await self.driver.call(self.client.sync_async, self.node.path)
        stat = await self.driver.call(self.client.exists_async, self.node.path)
        if stat is None or int(stat.czxid) != self.node.token:
            return None
        self.node.confirmed_s = sent_s
        return True

    async def _check_contenders(self, children: list[str]) -> None:
        """Raise QueueMixed if one of the lock's `children` is from a lock library that is unknown or would ignore our znode."""
        for conflict in incompatible_nodes(children, self.node.naming):
            raise await self._mixed_error(conflict)
        unchecked = [suspect for suspect in suspect_nodes(children) if suspect.name not in self._harmless]
        for suspect in unchecked[:FOREIGN_NODES_CHECKED_MAX]:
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
            owner = "since deleted"
        return QueueMixed(
            f"the lock queue at {self.node.parent} contains {conflict.name} ({owner}), a node {conflict.origin}: "
            f"both clients could hold the lock at once; {conflict.advice}"
        )
