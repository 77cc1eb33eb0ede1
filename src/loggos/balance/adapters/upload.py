"""Bodies that a caller makes while they are sent. Where the caller fails at that, or is late, the end point has no part in it."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease


class StreamedBody:
    """The parts of one body. An error in making one excuses the end point; `awaited`: the next one is not made yet."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self.is_waiting_for_caller = False

    async def wrap(self, chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
        """The same parts."""
        source = aiter(chunks)
        while True:
            self.is_waiting_for_caller = True
            try:
                chunk = await anext(source)
            except StopAsyncIteration:
                self.is_waiting_for_caller = False
                return
            except BaseException as error:
                if isinstance(error, Exception):  # not where a client stops sending, since the server has answered or is gone
                    self._lease.given_up()
                raise
            self.is_waiting_for_caller = False
            yield chunk

    def wrap_sync(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """The same, for threads."""
        source = iter(chunks)
        while True:
            try:
                chunk = next(source)
            except StopIteration:
                return
            except BaseException:
                self._lease.given_up()
                raise
            yield chunk

    def on_cancelled(self) -> None:
        """The time for the request is over, or nobody wants it any more."""
        if self.is_waiting_for_caller:
            self._lease.given_up()
