"""The WebHDFS server. It authenticates requests, and routes them to their operations."""

from __future__ import annotations

import logging
import re
from collections import Counter, defaultdict
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import ClientError, InternalError
from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpRequest, HttpResponse
from loggos.files.namespace import checks, paths, traversal
from loggos.files.service import FileService
from loggos.files.webhdfs import (
    admin,
    attributes,
    block_health,
    objects,
    open_create_append,
    open_files,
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
    **objects.OPERATIONS, **open_files.OPERATIONS,
}  # fmt: skip
_METHODS: Final = "HEAD, DELETE, POST, GET, OPTIONS, PUT"
_BY_ID: Final = re.compile(r"/\.reserved/\.inodes/([0-9]{1,19})(/.*)?")
_SECRET_PARAMETERS: Final = ("delegation", "token")


def redacted(target: str) -> str:
    """Return a request's path and query for a log, without the values of tokens, however their names are spelled."""
    path, mark, query = target.partition("?")
    pairs = [(name, "REDACTED" if name in _SECRET_PARAMETERS else value) for name, value in parameters(query).items()]
    return path + mark + "&".join([f"{name}={value}" for name, value in reversed(pairs)]) if query else path


class WebHdfsServer:
    """Serves WebHDFS on one node. `calls` counts requests by operation, and `errors` counts errors by exception."""

    def __init__(self, files: FileService) -> None:
        self._files = files
        self._authenticator = Authenticator(files.context.section, files.superuser.user)
        self._authorizer = Authorizer(files, self._authenticator) if files.context.access.is_enabled else None
        self._origins = OriginCheck(files.context.config)
        self.on_end = self._authorizer.sessions.end if self._authorizer else None  # of a connection
        self.calls = Counter[str]()
        self.errors = Counter[str]()
        self.durations = defaultdict[str, Histogram](Histogram)  # of requests, by operation
        self._monotonic = files.env.clock.monotonic
        self.is_stopping = False

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Return the response to a request, which may be an error."""
        try:
            if not self._files.has_joined.is_set():
                await self._files.wait_until_joined()
            call = self._parse(request)
            if isinstance(call, HttpResponse):
                return call
            if self._authorizer is not None:
                return await self._authorizer.serve(call, self._dispatch)
            call.by = self._authenticator.authenticate(request.connection.peer, call.text("user.name"), call.text("doas"))
            return await self._dispatch(call)
        except FilesError as refusal:
            self.errors[refusal.kind.class_name] += 1
            return error_reply(refusal)
        except (ClientError, InternalError):
            raise
        except Exception as error:  # A request must not crash the process, which also serves other clients' files and topics.
            self.errors[ErrorKind.UNKNOWN.class_name] += 1
            logger.exception("WebHDFS request failed: %s %.200r", request.method, redacted(request.target))
            return error_reply(FilesError(ErrorKind.UNKNOWN, f"Internal error ({error!r}): report it with this node's log"))

    def _parse(self, request: HttpRequest) -> WebHdfsCall | HttpResponse:
        """Return the call that a request makes, or the response to a request that is not a WebHDFS operation."""
        target = request.target
        headers = request.headers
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
        return WebHdfsCall(self._files, request, path[len(PREFIX) :], query)

    async def _dispatch(self, call: WebHdfsCall) -> HttpResponse:
        method = call.method
        if (operation := OPERATIONS.get((method, call.op))) is None:
            raise unknown_operation(call)
        if self.is_stopping and SECOND_STEP not in call.params:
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
