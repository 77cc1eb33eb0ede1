"""Creates the parents of lock znodes as container znodes, which the server deletes some time after their last child.

In a path such as /locks/orders/42, the top znode is persistent, because it belongs to the application. All znodes below it are
containers, so an application that uses many lock paths leaves nothing behind. A container may be deleted between its creation and
its use, so callers create it again when it is missing. Servers without containers (ZooKeeper before 3.5) get persistent znodes.

Sources: Curator's `creatingParentContainersIfNeeded`; ContainerManager.java of ZooKeeper 3.8.
"""

from __future__ import annotations

from typing import Any

from kazoo.exceptions import NodeExistsError, NoNodeError, UnimplementedError
from kazoo.protocol.serialization import Create2
from kazoo.security import OPEN_ACL_UNSAFE

from loggos.base.limits import CONTAINER_TRIES_MAX
from loggos.client.connection.driver import Driver

_CONTAINER_FLAG = 4


class _CreateContainer(Create2):  # type: ignore[misc]  # kazoo is untyped, and lacks this request
    type = 19


async def ensure_container(driver: Driver, path: str) -> None:
    """Create a container znode at `path`, with its missing ancestors, unless it exists. kazoo's exceptions pass through."""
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
    raise NoNodeError(f"cannot create {path}: {parent or 'the chroot'} keeps being deleted; find the client that deletes it")


async def _create_parent(driver: Driver, parent: str) -> None:
    if parent.count("/") > 1:
        await ensure_container(driver, parent)
    else:
        await driver.call(driver.session.client.ensure_path_async, parent or "/")  # "/" creates the chroot itself


async def _create_container(driver: Driver, path: str) -> None:
    session = driver.session
    client = driver.session.client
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
    client._call(request, pending)  # the way that kazoo sends its own transactions
    return pending
