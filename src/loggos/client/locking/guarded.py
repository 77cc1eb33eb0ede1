"""Guarded writes: a multi whose first operation checks the holder's own znode, so a stale holder is refused by the server.

Rules: nothing of a refused transaction is applied. One whose answer was lost is sent again only if a node proves that it was not
applied; else its outcome is said to be unknown: what is there, or is gone, may be another's work.
The znode's name is unique to one acquisition (its GUID) and its version is 0 for life, so `check(path, 0)` holds exactly while
this holder does. Source: ZooKeeper multi/check; safety rules, "Fencing that is enforced".
"""

from __future__ import annotations

from types import TracebackType
from typing import Any, Protocol

from kazoo.exceptions import KazooException, RolledBackError, RuntimeInconsistency
from kazoo.protocol.serialization import Transaction

from loggos.base.limits import JUTE_FRAME_BYTES_MAX
from loggos.client.connection.driver import Driver, run_sync
from loggos.client.connection.retry import read_with_retry
from loggos.client.connection.server_errors import check_path_characters
from loggos.client.errors import ConnectError, LockLost, OutcomeUnknown, WriteRefused

GUARD_VERSION = 0


class LockGuard(Protocol):
    """The lock in whose name is written."""

    @property
    def path(self) -> str: ...

    def check(self) -> None: ...

    def _on_guard_failed(self) -> LockLost: ...


class BaseGuardedTransaction:
    """Operations that are to be applied together, alike for threads and for asyncio."""

    def __init__(self, steps: Driver, guard: LockGuard) -> None:
        self._driver, self._client, self._guard = steps, steps.session.client, guard
        self._request = self._client.transaction()
        self._operations: list[tuple[str, str]] = []  # what is done to which path
        self._request.check(guard.path, GUARD_VERSION)

    def set(self, path: str, data: bytes, version: int = -1) -> None:
        """Write an existing node; `version` -1 means any."""
        check_path_characters(path)
        self._request.set_data(path, data, version)
        self._operations.append(("set", path))

    def create(self, path: str, data: bytes = b"", *, ephemeral: bool = False, sequence: bool = False) -> None:
        check_path_characters(path)
        self._request.create(path, data, ephemeral=ephemeral, sequence=sequence)
        self._operations.append(("create", path))

    def delete(self, path: str, version: int = -1) -> None:
        check_path_characters(path)
        self._request.delete(path, version)
        self._operations.append(("delete", path))

    def check(self, path: str, version: int) -> None:
        """Apply only if the node has this version."""
        check_path_characters(path)
        self._request.check(path, version)
        self._operations.append(("check", path))

    async def _commit(self) -> list[Any]:
        while True:
            self._guard.check()
            sent_zxid = self._client.last_zxid
            try:
                return self._results(await self._driver.call(self._request.commit_async))
            except OutcomeUnknown:
                if not await self._was_not_applied(sent_zxid):
                    raise
                if reason := oversize_reason(self._request):
                    sizes = [len(operation.serialize()) for operation in self._request.operations]
                    raise WriteRefused(f"nothing was written: {reason}; split it", sizes.index(max(sizes)) - 1) from None
            again = self._client.transaction()
            again.operations = self._request.operations
            self._request = again

    async def _was_not_applied(self, sent_zxid: int) -> bool:
        """Is it certain that nothing was applied? So it is where one place is as it was at `sent_zxid`, the last that was seen
        before: all operations are applied or none. In this session nothing is under way any more once a `sync` is through.
        """
        try:
            return await read_with_retry(self._driver, lambda: self._is_unmodified(sent_zxid), self._guard.path)
        except (ConnectError, KazooException):
            return False

    async def _is_unmodified(self, sent_zxid: int) -> bool:
        client, call = self._client, self._driver.call
        await call(client.sync_async, self._guard.path)
        for kind, path in self._operations:
            if kind == "set" and (stat := await call(client.exists_async, path)) is not None:
                modified_zxid = int(stat.mzxid)
            elif kind in ("create", "delete"):  # both are seen at the parent
                stat = await call(client.exists_async, path.rpartition("/")[0] or "/")
                modified_zxid = sent_zxid + 1 if stat is None else int(stat.pzxid)
            else:
                continue
            if modified_zxid <= sent_zxid:
                return True
        return False

    def _results(self, results: list[Any]) -> list[Any]:
        failed = first_failure(results)
        if failed is None:
            return list(results[1:])
        position, cause = failed
        if position == 0:
            raise self._guard._on_guard_failed() from cause
        reason = f"{' '.join(self._operations[position - 1])} failed ({type(cause).__name__})"
        raise WriteRefused(f"nothing was written: {reason}; the lock is still held", position - 1) from cause


class GuardedTransaction(BaseGuardedTransaction):
    """Gathers operations; `commit` (or leaving the `with` block without an error) applies all or none of them."""

    def commit(self) -> list[Any]:
        """One result per operation: Stat of a set, path of a create, True else. LockLost, WriteRefused, OutcomeUnknown."""
        return run_sync(self._commit())

    def __enter__(self) -> GuardedTransaction:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            self.commit()


class AsyncGuardedTransaction(BaseGuardedTransaction):
    """The same for asyncio: `async with held.transaction() as together: together.set(…)`."""

    async def commit(self) -> list[Any]:
        """One result per operation: Stat of a set, path of a create, True else. LockLost, WriteRefused, OutcomeUnknown."""
        return await self._commit()

    async def __aenter__(self) -> AsyncGuardedTransaction:
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        if error is None:
            await self.commit()


def oversize_reason(request: Any) -> str:
    """Why servers end each connection that sends this multi; nothing if they take it."""
    size_bytes = len(Transaction(request.operations).serialize())
    if size_bytes <= JUTE_FRAME_BYTES_MAX:
        return ""
    return f"the request has {size_bytes:,} bytes, and servers take {JUTE_FRAME_BYTES_MAX:,} at once, unless told otherwise"


def first_failure(results: list[Any]) -> tuple[int, KazooException] | None:
    """Which operation of a multi failed, and why. The others were rolled back, or not tried, because of it."""
    for position, result in enumerate(results):
        if isinstance(result, KazooException) and not isinstance(result, RolledBackError | RuntimeInconsistency):
            return position, result
    return None
