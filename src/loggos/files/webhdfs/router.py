"""The WebHDFS server. It limits connections, authenticates requests, and routes them to their operations."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import ClientError, InternalError
from loggos.base.interfaces import Server
from loggos.base.stopping import REDIRECT_S, STALLED_CLIENT_S, TRANSFERS_S, wait_until
from loggos.files.context import WEBHDFS, address_of, paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpConnection, HttpRequest, HttpResponse, HttpTraffic
from loggos.files.limits import HTTP_IDLE_TIMEOUT_MS
from loggos.files.namespace import checks, paths, traversal
from loggos.files.service import FileService
from loggos.files.webhdfs import (
    admin,
    attributes,
    block_health,
    open_create_append,
    read_operations,
    snapshots,
    tokens,
    unsupported,
    write_operations,
)
from loggos.files.webhdfs.authentication import Authenticator
from loggos.files.webhdfs.authorization import Authorizer, make_shared_ancestors
from loggos.files.webhdfs.call import (
    PREFIX,
    SECOND_STEP,
    Operations,
    WebHdfsCall,
    error_reply,
    invalid_parameter,
    parameters,
    unknown_operation,
)
from loggos.node.metrics import Histogram
from loggos.node.origin_check import OriginCheck
from loggos.protocols.port_query import format_answer, is_port_query

logger = logging.getLogger(__name__)

OPERATIONS: Final[Operations] = {
    **read_operations.OPERATIONS, **write_operations.OPERATIONS, **open_create_append.OPERATIONS, **block_health.OPERATIONS,
    **attributes.OPERATIONS, **snapshots.OPERATIONS, **admin.OPERATIONS, **tokens.OPERATIONS, **unsupported.OPERATIONS,
}  # fmt: skip
_METHODS: Final = "HEAD, DELETE, POST, GET, OPTIONS, PUT"
_ABSOLUTE: Final = re.compile(r"https?://([^/?]*)(.*)", re.IGNORECASE)
_BY_ID: Final = re.compile(r"/\.reserved/\.inodes/([0-9]{1,19})(/.*)?")
_SECRET_PARAMETERS: Final = ("delegation", "token")


def redacted(target: str) -> str:
    """Return a request's path and query for a log, without the values of tokens, however their names are spelled."""
    path, mark, query = target.partition("?")
    pairs = [(name, "REDACTED" if name in _SECRET_PARAMETERS else value) for name, value in parameters(query).items()]
    return path + mark + "&".join([f"{name}={value}" for name, value in reversed(pairs)]) if query else path


class _RejectedConnection(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class WebHdfsServer:
    """Serves WebHDFS on one node. `calls` counts requests by operation, and `errors` counts errors by exception."""

    def __init__(self, files: FileService, connections_max: int) -> None:
        self._files = files
        self._connections_max = connections_max
        self._authenticator = Authenticator(files.context.section, files.superuser.user)
        self._authorizer = Authorizer(files, self._authenticator) if files.context.access.is_enabled else None
        self._origins = OriginCheck(files.context.config)
        self.connections: dict[HttpConnection, None] = {}
        self.calls = Counter[str]()
        self.errors = Counter[str]()
        self.durations = defaultdict[str, Histogram](Histogram)  # of requests, by operation
        self.traffic = HttpTraffic()
        self._monotonic = files.env.clock.monotonic
        self._is_stopping = False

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
        on_end = self._authorizer.sessions.end if self._authorizer else None
        return HttpConnection(self._files.env, self._handle, reject, self.connections, self.traffic, on_end)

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
        self._is_stopping = True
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
            logger.warning("stopping with unfinished WebHDFS requests", {"count": unfinished})

    async def _handle(self, request: HttpRequest) -> HttpResponse:
        try:
            if not self._files.has_joined.is_set():
                await self._files.wait_until_joined()
            return await self._route(request)
        except FilesError as refusal:
            self.errors[refusal.kind.class_name] += 1
            return error_reply(refusal)
        except (ClientError, InternalError):
            raise
        except Exception as error:  # A request must not crash the process, which also serves other clients' files and topics.
            self.errors[ErrorKind.UNKNOWN.class_name] += 1
            logger.exception("WebHDFS request failed: %s %.200r", request.method, redacted(request.target))
            return error_reply(FilesError(ErrorKind.UNKNOWN, f"Internal error ({error!r}): report it with this node's log"))

    async def _route(self, request: HttpRequest) -> HttpResponse:
        target = request.target
        headers = request.headers
        if target[0] != "/" and (absolute := _ABSOLUTE.fullmatch(target)):
            target = absolute[2]
            request.headers = headers = {**headers, "host": absolute[1]}
        if request.is_http_10:
            request.headers = headers = {"host": address_of(self._files.context, self._files.node, WEBHDFS), **headers}
        if reason := self._origins.rejection_reason(
            headers.get("host", ""), headers.get("origin"), headers.get("sec-fetch-site")
        ):
            raise FilesError(ErrorKind.SECURITY, reason)
        path, _, query = target.partition("?")
        if not paths.is_within(path, PREFIX):
            if is_port_query(request.method, target):
                return HttpResponse(200, [format_answer(self._files.context.config.ports.zookeeper)], "text/plain")
            return HttpResponse(
                404, [f"This is the WebHDFS server of Loggos: try {PREFIX}/?op=LISTSTATUS\n".encode()], "text/plain"
            )
        if request.method == "OPTIONS":
            return HttpResponse(200, [_METHODS.encode()], "text/plain", f"Allow: {_METHODS.replace(' ', '')}\r\n")
        call = WebHdfsCall(self._files, request, path[len(PREFIX) :], query)
        if self._authorizer is not None:
            return await self._authorizer.serve(call, self._dispatch)
        call.by = self._authenticator.authenticate(request.connection.peer, call.text("user.name"), call.text("doas"))
        return await self._dispatch(call)

    async def _dispatch(self, call: WebHdfsCall) -> HttpResponse:
        method = call.method
        if (operation := OPERATIONS.get((method, call.op))) is None:
            raise unknown_operation(call)
        if self._is_stopping and SECOND_STEP not in call.params:
            raise FilesError(ErrorKind.RETRY, f"Node {self._files.node} is stopping: use another node")
        self.calls[call.op] += 1
        began_s = self._monotonic()
        try:
            if method != "GET" and (call.by.token or "task" in call.params):
                await self._fence_by_task(call)
            if method != "GET" and ("lock" in call.params or "locktoken" in call.params):
                await self._fence(call)
            if by_id := _BY_ID.fullmatch(call.path):
                checks.check_superuser(call.by, "findInode")
                call.path = paths.validate((await self._path_of(int(by_id[1]))).removesuffix("/") + (by_id[2] or "/"))
            if call.session is not None and call.op in ("CREATE", "MKDIRS"):
                await make_shared_ancestors(call)
            return await operation(call)
        finally:
            self.durations[call.op].observe(self._monotonic() - began_s)

    async def _fence_by_task(self, call: WebHdfsCall) -> None:
        """Make the request's changes depend on the fleet's task that the client has signed in as, or else names."""
        token = call.by.token or -call.number("task", 0, 1)
        if token:
            await self._files.check_task(-token)
        call.by = replace(call.by, token=token)

    async def _fence(self, call: WebHdfsCall) -> None:
        if not (token := call.number("locktoken", 0, 1)):
            raise invalid_parameter("locktoken", "A lock must be given together with its fencing token.")
        await self._files.bind_lock(call.required("lock").encode(), token)
        call.by = replace(call.by, token=token)

    async def _path_of(self, inode_id: int) -> str:
        """Return the path of the inode with this id. There is no index by id, so this scans the tree."""
        await self._files.read_barrier()
        tree = self._files.machine.tree
        async for path, node in paced(traversal.descendants(tree, "/", tree.root)):
            if node.id == inode_id:
                return path
        raise FilesError(ErrorKind.NOT_FOUND, f"File for given inode path does not exist: /.reserved/.inodes/{inode_id}")
