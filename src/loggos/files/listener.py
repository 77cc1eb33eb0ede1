"""The HTTP port of the files service. It limits and ends connections, and passes each request to WebHDFS or to S3."""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable
from typing import Final

from loggos.base.interfaces import Server
from loggos.base.stopping import REDIRECT_S, STALLED_CLIENT_S, TRANSFERS_S, wait_until
from loggos.files.context import WEBHDFS, address_of
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpConnection, HttpRequest, HttpResponse, HttpTraffic
from loggos.files.limits import HTTP_IDLE_TIMEOUT_MS
from loggos.files.s3.router import S3Server
from loggos.files.service import FileService
from loggos.files.webhdfs.call import error_reply
from loggos.files.webhdfs.router import WebHdfsServer

logger = logging.getLogger(__name__)

_ABSOLUTE: Final = re.compile(r"https?://([^/?]*)(.*)", re.IGNORECASE)
_S3_TARGET: Final = re.compile(r"/(?!webhdfs(?:[/?]|$))")
_WEBHDFS_OPERATION: Final = re.compile(r"[?&]op=", re.IGNORECASE)


class _RejectedConnection(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class FilesListener:
    """Holds the HTTP connections of one node, which WebHDFS and S3 share."""

    def __init__(self, files: FileService, connections_max: int) -> None:
        self._files = files
        self._connections_max = connections_max
        self.webhdfs = WebHdfsServer(files)
        self.s3 = S3Server(files)
        self.connections: dict[HttpConnection, None] = {}
        self.traffic = HttpTraffic()

    def connection(self) -> asyncio.Protocol:
        """Return the protocol for an incoming connection.

        At the connection limit, the connection that has waited longest for its client is closed, preferably an idle one. If none
        is waiting, the incoming connection is rejected.
        """
        if len(self.connections) >= self._connections_max:
            waiting = [each for each in self.connections if each.waits_since_s is not None]
            if not waiting:
                return _RejectedConnection()
            self._close(min(waiting, key=lambda each: (not each.is_idle, each.waits_since_s)))
        reject = lambda reason: error_reply(FilesError(ErrorKind.ARGUMENT, reason))
        return HttpConnection(self._files.env, self._handle, reject, self.connections, self.traffic, self._on_end)

    def _on_end(self, connection: HttpConnection) -> None:
        self.s3.authenticator.end(connection)
        if self.webhdfs.on_end is not None:
            self.webhdfs.on_end(connection)

    def _close(self, connection: HttpConnection) -> None:
        del self.connections[connection]
        connection.transport.abort()

    async def close_idle_connections(self) -> None:
        """Close connections that have waited for their client for HTTP_IDLE_TIMEOUT_MS. Runs forever."""
        while True:
            await asyncio.sleep(HTTP_IDLE_TIMEOUT_MS / 10_000)
            old_s = self._files.env.loop.time() - HTTP_IDLE_TIMEOUT_MS / 1000
            for each in [each for each in self.connections if each.waits_since_s is not None and each.waits_since_s < old_s]:
                self._close(each)

    async def finish(self, listening: Server, can_commit: Callable[[], bool]) -> None:
        """Reject further operations, and wait for those in progress. Without a quorum, only downloads can finish."""
        self.webhdfs.is_stopping = self.s3.is_stopping = True
        loop = self._files.env.loop
        await wait_until(lambda: loop.time() - self._files.redirected_s >= REDIRECT_S or not can_commit(), REDIRECT_S)
        listening.close()

        def may_finish(connection: HttpConnection) -> bool:
            if connection.waits_since_s is not None and loop.time() - connection.waits_since_s > STALLED_CLIENT_S:
                return False
            return can_commit() or connection.is_streaming or connection.transport.get_write_buffer_size() > 0

        for connection in list(self.connections):
            connection.close_after_request()
        await wait_until(lambda: not any(map(may_finish, self.connections)), TRANSFERS_S - REDIRECT_S)
        if unfinished := sum(not connection.is_idle for connection in self.connections):
            logger.warning("stopping with unfinished WebHDFS or S3 requests", {"count": unfinished})

    def _handle(self, request: HttpRequest) -> Awaitable[HttpResponse]:
        absolute = None if request.target[0] == "/" else _ABSOLUTE.fullmatch(request.target)
        if absolute:
            request.target = absolute[2]
            request.headers = {**request.headers, "host": absolute[1]}
        if request.is_http_10:
            request.headers = {"host": address_of(self._files.context, self._files.node, WEBHDFS), **request.headers}
        is_s3 = _S3_TARGET.match(request.target) or (not _WEBHDFS_OPERATION.search(request.target) and self._is_key(request))
        return self.s3.handle(request) if is_s3 else self.webhdfs.handle(request)

    def _is_key(self, request: HttpRequest) -> bool:
        """Return whether the whole path is an object's key, which may then begin with `webhdfs/`."""
        return request.target.startswith("/") and self.s3.virtual_hosts.below_own_name(request.headers) is not None
