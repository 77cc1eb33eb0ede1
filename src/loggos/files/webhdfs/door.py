"""The port for WebHDFS: keeps its connections within bounds, turns requests into calls, and finds their operations."""

from __future__ import annotations

import asyncio
import logging
import re
from collections import Counter
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import ClientError, InternalError
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import HTTP_SILENCE_MS
from loggos.files.namespace import checks, paths, walks
from loggos.files.service import FileService
from loggos.files.site import WEBHDFS, address_of, paced
from loggos.files.webhdfs import attributes, changing, lacking, looking, operating, snapshots, transfers
from loggos.files.webhdfs.call import PREFIX, Call, Operations, invalid, refused
from loggos.files.webhdfs.callers import Callers
from loggos.files.webhdfs.http import Connection, Reply, Request
from loggos.node.origins import Origins

logger = logging.getLogger(__name__)

OPERATIONS: Final[Operations] = {
    **looking.OPERATIONS, **changing.OPERATIONS, **transfers.OPERATIONS, **attributes.OPERATIONS, **snapshots.OPERATIONS,
    **operating.OPERATIONS, **lacking.OPERATIONS,
}  # fmt: skip
_METHODS: Final = "HEAD, DELETE, POST, GET, OPTIONS, PUT"
_ABSOLUTE: Final = re.compile(r"https?://([^/?]*)(.*)", re.IGNORECASE)
_BY_ID: Final = re.compile(r"/\.reserved/\.inodes/([0-9]{1,19})(/.*)?")


class _TurnedAway(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class Door:
    """`calls`: by operation. `refusals`: by exception."""

    def __init__(self, files: FileService, connections_max: int) -> None:
        self._files, self._connections_max = files, connections_max
        self._callers, self._origins = Callers(files.site.section, files.superuser.user), Origins(files.site.config)
        self.connections: dict[Connection, None] = {}
        self.calls, self.refusals = Counter[str](), Counter[str]()

    def connection(self) -> asyncio.Protocol:
        """Where there is no room, the one that has waited longest for its client makes way: an idle one if there is any."""
        if len(self.connections) >= self._connections_max:
            waiting = [each for each in self.connections if each.waits_since_s is not None]
            if not waiting:
                return _TurnedAway()
            self._close(min(waiting, key=lambda each: (not each.is_idle, each.waits_since_s)))
        return Connection(self._files.world, self._answer, lambda why: refused(Refusal(Kind.ARGUMENT, why)), self.connections)

    def _close(self, connection: Connection) -> None:
        del self.connections[connection]
        connection.transport.abort()

    async def close_silent(self) -> None:
        """For ever."""
        while True:
            await asyncio.sleep(HTTP_SILENCE_MS / 10_000)
            old_s = self._files.world.loop.time() - HTTP_SILENCE_MS / 1000
            for each in [each for each in self.connections if each.waits_since_s is not None and each.waits_since_s < old_s]:
                self._close(each)

    async def _answer(self, request: Request) -> Reply:
        try:
            if not self._files.has_joined.is_set():
                await self._files.joined()
            return await self._route(request)
        except Refusal as refusal:
            self.refusals[refusal.kind.short] += 1
            return refused(refusal)
        except (ClientError, InternalError):
            raise
        except Exception as error:  # no request ends the process that others' files and topics are in
            logger.exception("a request of WebHDFS has failed: %s %.200r", request.method, request.target)
            return refused(Refusal(Kind.UNKNOWN, f"This node failed at the request ({error!r}): report that, with its log"))

    async def _route(self, request: Request) -> Reply:
        target, headers = request.target, request.headers
        if target[0] != "/" and (absolute := _ABSOLUTE.fullmatch(target)):
            target = absolute[2]
            request.headers = headers = {**headers, "host": absolute[1]}
        if request.is_old:
            request.headers = headers = {"host": address_of(self._files.site, self._files.node, WEBHDFS), **headers}
        if why := self._origins.objection(headers.get("host", ""), headers.get("origin"), headers.get("sec-fetch-site")):
            raise Refusal(Kind.SECURITY, why)
        path, _, query = target.partition("?")
        if not paths.is_within(path, PREFIX):
            return Reply(404, [f"This is WebHDFS of Loggos: try {PREFIX}/?op=LISTSTATUS\n".encode()], "text/plain")
        if request.method == "OPTIONS":
            return Reply(200, [_METHODS.encode()], "text/plain", f"Allow: {_METHODS.replace(' ', '')}\r\n")
        call = Call(self._files, request, path[len(PREFIX) :], query)
        call.by = self._callers.of(request.connection.peer, call.text("user.name"), call.text("doas"))
        method = "GET" if request.method == "HEAD" and transfers.SECOND_STEP not in call.given else request.method
        if (operation := OPERATIONS.get((method, call.op))) is None:
            raise _unknown(call, method)
        self.calls[call.op] += 1
        if method != "GET" and ("lock" in call.given or "locktoken" in call.given):
            await self._fence(call)
        if by_id := _BY_ID.fullmatch(call.path):
            checks.superuser(call.by, "findInode")
            call.path = paths.checked((await self._path_of(int(by_id[1]))).removesuffix("/") + (by_id[2] or "/"))
        return await operation(call)

    async def _fence(self, call: Call) -> None:
        if not (token := call.number("locktoken", 0, 1)):
            raise invalid("locktoken", "A lock is named together with the token that its holder was given.")
        await self._files.bind(call.required("lock").encode(), token)
        call.by = replace(call.by, token=token)

    async def _path_of(self, number: int) -> str:
        """Nothing is kept by id, so this takes as long as the tree is large."""
        await self._files.current()
        tree = self._files.machine.tree
        async for path, node in paced(walks.below(tree, "/", tree.root)):
            if node.id == number:
                return path
        raise Refusal(Kind.NOT_FOUND, f"File for given inode path does not exist: /.reserved/.inodes/{number}")


def _unknown(call: Call, method: str) -> Refusal:
    if not call.op:
        return Refusal(Kind.UNSUPPORTED, "op=NULL is not supported")
    if transfers.SECOND_STEP in call.given:
        return Refusal(Kind.ARGUMENT, f"Invalid operation {call.op}")
    return invalid("op", f"{call.op} is not a valid {method} operation.")
