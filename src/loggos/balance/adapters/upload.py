"""Streamed request bodies. If the caller's generator fails or is slow, that does not count against the endpoint."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.balance.pool.lease import Lease


class StreamedBody:
    """Wraps a streamed request body, so that an error in the caller's generator does not count against the endpoint."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self.is_waiting_for_caller = False

    async def wrap(self, chunks: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
        """Yield the chunks of an asynchronous request body.

        If `chunks` raises an exception, the load balancer does not count the request as a failure of the server.
        `is_waiting_for_caller` is True while the next chunk is awaited.
        """
        source = aiter(chunks)
        while True:
            self.is_waiting_for_caller = True
            try:
                chunk = await anext(source)
            except StopAsyncIteration:
                self.is_waiting_for_caller = False
                return
            except BaseException as error:
                # not on cancellation, which also happens when the server has responded or is gone
                if isinstance(error, Exception):
                    self._lease.given_up()
                raise
            self.is_waiting_for_caller = False
            yield chunk

    def wrap_sync(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks of a request body. If `chunks` raises, the request does not count as a failure of the server."""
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
        """Handle a timeout or cancellation of a request whose body is being streamed.

        If the application was still producing the next chunk, the delay is not the server's fault, so the load balancer does not
        count the request as a failure of the server.
        """
        if self.is_waiting_for_caller:
            self._lease.given_up()
