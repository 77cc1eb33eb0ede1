"""The folders that locks and their like need: containers, which the server removes again some time after their last child.

Rules: the first folder of a longer path is a plain node, since it is the application's own; all below it are containers, so a
lock for each order leaves nothing for good. A container may go between making it and using it: whoever finds it gone makes it
again. Servers without containers (ZooKeeper before 3.5, which would not even answer) get plain nodes.
Source: Curator's `creatingParentContainersIfNeeded`; ContainerManager.java of ZooKeeper 3.8.
"""

from __future__ import annotations

from typing import Any

from kazoo.exceptions import NodeExistsError, NoNodeError, UnimplementedError
from kazoo.protocol.serialization import Create2
from kazoo.security import OPEN_ACL_UNSAFE

from loggos.base.limits import CONTAINER_TRIES_MAX
from loggos.client.connection.driver import Driver

_CONTAINER_FLAG = 4


class _CreateContainer(Create2):  # type: ignore[misc]  # kazoo has no types, nor this request
    type = 19


async def ensure_container(driver: Driver, path: str) -> None:
    """Make the node at `path` and all that is missing above it. The protocol's own errors come as they are."""
    parent = path.rpartition("/")[0]
    for _ in range(CONTAINER_TRIES_MAX):
        try:
            await _create_container(driver, path)
        except NoNodeError:
            await _create_parent(driver, parent)
        except NodeExistsError:
            return
        else:
            return
    raise NoNodeError(f"{parent or 'the chroot'} went each time before {path} could be made in it: see who deletes it")


async def _create_parent(driver: Driver, parent: str) -> None:
    if parent.count("/") > 1:
        await ensure_container(driver, parent)
    else:
        await driver.call(driver.session.client.ensure_path_async, parent or "/")  # "/": the chroot itself


async def _create_container(driver: Driver, path: str) -> None:
    session, client = driver.session, driver.session.client
    has_containers = session.has_containers
    if has_containers is None:
        has_containers = await driver.run_blocking(session.supports_containers)
    if has_containers:
        request = _CreateContainer(client.chroot + path, b"", client.default_acl or OPEN_ACL_UNSAFE, _CONTAINER_FLAG)
        try:
            await driver.call(_send, client, request)
            return
        except UnimplementedError:
            session.disable_containers()
    await driver.call(client.create_async, path, b"")


def _send(client: Any, request: _CreateContainer) -> Any:
    pending = client.handler.async_result()
    client._call(request, pending)  # as kazoo's own transactions are sent
    return pending
