"""New data for a node, made from the old: whoever else writes it, nobody's change is lost, and none is applied twice.

How: a write names the version it was made from. After a lost reply the node's version and data tell what became of the write;
where others have written since, nothing can tell, and OutcomeUnknown says so.
"""

from __future__ import annotations

from collections.abc import Callable

from kazoo.exceptions import BadVersionError, KazooException, NodeExistsError, NoNodeError

from loggos.client.connection.driver import Driver
from loggos.client.connection.server_errors import explain_write_error
from loggos.client.connection.session import now_s
from loggos.client.errors import ConnectError, OutcomeUnknown, VersionChanged

ABSENT = -1  # the version where no node is


async def compare_and_set(driver: Driver, path: str, change: Callable[[bytes | None], bytes], version: int | None = None) -> None:
    """Write `change(data)`; it may be called again when another was faster. `version`: only over this one, else VersionChanged.

    ConnectError: nothing was written, for want of a server. Refused: a server says why not. The node is made when it is absent
    (data None, version -1).
    """
    try:
        await _compare_and_set(driver, path, change, version)
    except KazooException as error:
        raise await explain_write_error(driver, path, error) from None


async def _compare_and_set(driver: Driver, path: str, change: Callable[[bytes | None], bytes], version: int | None) -> None:
    deadline_s = now_s() + driver.session.operation_timeout_s
    unconfirmed_version: int | None = None  # a write over this version has an unknown outcome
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
        if new == data and (
            not is_conflict or unconfirmed_version is not None
        ):  # nothing to do, or done by the write whose reply was lost
            return
        if is_conflict:
            raise VersionChanged(f"nothing was written to {path}: its version is {found}, not {version}; read it, then decide")
        try:
            if await _write(driver, path, new, found):
                return
            unconfirmed_version = None  # refused, and so was an earlier one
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
    """False: another was faster."""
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
        return ConnectError(f"nothing was written to {path}: no server answers; check the cluster, then try again")
    return OutcomeUnknown(f"a write to {path} was applied once or not at all: the connection broke; read it, then decide")
