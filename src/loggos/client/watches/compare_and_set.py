"""Read-modify-write of a znode that loses no concurrent change and applies none twice.

Each write is conditional on the version that was read. After a lost reply, the znode's version and data show whether the write
was applied. If other clients have written since, that cannot be determined, and OutcomeUnknown is raised.
"""

from __future__ import annotations

from collections.abc import Callable

from kazoo.exceptions import BadVersionError, KazooException, NodeExistsError, NoNodeError

from loggos.client.connection.driver import Driver
from loggos.client.connection.server_errors import explain_write_error
from loggos.client.connection.session import now_s
from loggos.client.errors import ConnectError, OutcomeUnknown, VersionChanged

ABSENT = -1  # the version of a znode that does not exist


async def compare_and_set(driver: Driver, path: str, change: Callable[[bytes | None], bytes], version: int | None = None) -> None:
    """Write `change(data)` to `path`, calling `change` again after a conflict. A missing znode has data None and is created.

    With `version`, raises VersionChanged if the znode has another version. Raises ConnectError if no server responds and Refused
    if the server rejects the write; nothing is written then. Raises OutcomeUnknown if a lost reply cannot be resolved.
    """
    try:
        await _compare_and_set(driver, path, change, version)
    except KazooException as error:
        raise await explain_write_error(driver, path, error) from None


async def _compare_and_set(driver: Driver, path: str, change: Callable[[bytes | None], bytes], version: int | None) -> None:
    deadline_s = now_s() + driver.session.operation_timeout_s
    unconfirmed_version: int | None = None  # a write against this version has an unknown outcome
    while True:
        if not await driver.wait_connected(deadline_s):
            raise _connection_error(path, unconfirmed_version)
        try:
            data, found = await _read(driver, path)
        except OutcomeUnknown:
            continue
        if unconfirmed_version is not None and found not in (unconfirmed_version, unconfirmed_version + 1):
            raise _connection_error(path, unconfirmed_version)
        is_conflict = version not in (None, found)
        new = change(data)
        has_lost_reply = unconfirmed_version is not None
        if new == data and (not is_conflict or has_lost_reply):
            return  # either there is nothing to change, or the write whose reply was lost made the change
        if is_conflict:
            raise VersionChanged(f"nothing was written to {path}: its version is {found}, not {version}; read it and retry")
        try:
            if await _write(driver, path, new, found):
                return
            unconfirmed_version = None  # this write was rejected, and so was any earlier one
        except OutcomeUnknown:
            unconfirmed_version = found


async def _read(driver: Driver, path: str) -> tuple[bytes | None, int]:
    client = driver.session.client
    await driver.call(client.sync_async, path)
    try:
        data, stat = await driver.call(client.get_async, path)
    except NoNodeError:
        return None, ABSENT
    return data, int(stat.version)


async def _write(driver: Driver, path: str, data: bytes, version: int) -> bool:
    """Write `data` to the znode `path` if it still has `version`, or create it if `version` is ABSENT.

    Return False if another client has changed, created or deleted the znode first.
    """
    client = driver.session.client
    try:
        if version == ABSENT:
            await driver.call(client.create_async, path, data, makepath=True)
        else:
            await driver.call(client.set_async, path, data, version)
    except (BadVersionError, NoNodeError, NodeExistsError):
        return False
    return True


def _connection_error(path: str, unconfirmed_version: int | None) -> ConnectError | OutcomeUnknown:
    if unconfirmed_version is None:
        return ConnectError(f"nothing was written to {path}: no server responded; check the cluster, then try again")
    return OutcomeUnknown(f"a write to {path} was applied once or not at all: the connection was lost; read it before you retry")
