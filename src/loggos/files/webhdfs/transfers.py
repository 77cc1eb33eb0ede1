"""The operations that move bytes. Hadoop takes two steps for them, at two servers; here the first points back at the same node,
under the name by which the client reached it. The second is known by `namenoderpcaddress`, as at a DataNode; `data=true`, as at
HttpFS, leaves the first out. The second trusts nothing of the first, so that needs no barrier unless it refuses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from typing import Final
from urllib.parse import quote

from loggos.base.ports import Buffer
from loggos.files.blocks import extents
from loggos.files.commands import Creation
from loggos.files.errors import Kind, Refusal
from loggos.files.limits import BLOCK_BYTES_MIN, HTTP_FORMS_KEPT
from loggos.files.namespace import checks
from loggos.files.namespace.records import File
from loggos.files.uploads import Upload
from loggos.files.webhdfs.call import EMPTY, LONG_MAX, PREFIX, SHORT_MAX, Call, Operations, json, parameters
from loggos.files.webhdfs.changing import replication
from loggos.files.webhdfs.checksum import CHUNK_BYTES, Checksum
from loggos.files.webhdfs.http import Reply

SECOND_STEP: Final = "namenoderpcaddress"
_CREATE_FLAGS: Final = (
    "CREATE", "OVERWRITE", "APPEND", "SYNC_BLOCK", "LAZY_PERSIST", "NEW_BLOCK", "NO_LOCAL_WRITE", "SHOULD_REPLICATE",
    "IGNORE_CLIENT_LOCALITY", "NO_LOCAL_RACK",
)  # fmt: skip
_PASSED_ON: Final[dict[str, dict[str, str | None]]] = {  # in this order, and what stands for one that was not given
    "CREATE": {
        "blocksize": None, "buffersize": None, "createflag": "", "createparent": "true", "lock": None, "locktoken": None,
        "overwrite": "false", "permission": None, "replication": None, "unmaskedpermission": None,
    },
    "APPEND": {"buffersize": None, "lock": None, "locktoken": None},
    "OPEN": {"buffersize": None, "length": None, "offset": "0"},
    "GETFILECHECKSUM": {},
}  # fmt: skip


@lru_cache(HTTP_FORMS_KEPT)
def _second_query(query: str, op: str, host: str) -> str:
    given = parameters(query)
    defaults = {"doas": None, "user.name": None, SECOND_STEP: host, **_PASSED_ON[op]}
    values = [(name, given.get(name, default)) for name, default in defaults.items()]
    return f"op={op}" + "".join([f"&{name}={quote(value, safe=':')}" for name, value in values if value is not None])


def _quoted(path: str) -> str:
    """Older fsspec makes the address for APPEND by replacing every CREATE in the one that it was given."""
    return quote(path, safe="/+&=").replace("CREATE", "%43REATE")


async def _in_two_steps(check: Callable[[Call], None], second: Callable[[Call], Awaitable[Reply]], call: Call) -> Reply:
    if SECOND_STEP in call.given or call.flag("data") or not (call.files.site.section.redirects or call.flag("noredirect")):
        return await second(call)
    try:
        check(call)
    except Refusal:
        await call.files.current()
        check(call)
    host = call.request.headers["host"]
    scheme = "https" if call.request.headers.get("x-forwarded-proto") == "https" else "http"
    location = f"{scheme}://{host}{PREFIX}{_quoted(call.path)}?{_second_query(call.query, call.op, host)}"
    return json({"Location": location}) if call.flag("noredirect") else Reply(307, headers=f"Location: {location}\r\n")


# --- first steps ----------------------------------------------------------------------------------------------------------------


def _check_create(call: Call) -> None:
    """Only that its parameters can be read."""
    call.number("blocksize", 0, 1)
    call.number("replication", 0, 1, SHORT_MAX)
    call.mode("permission", 0)
    call.flag("overwrite")


def _check_exists(call: Call) -> None:
    start, _ = call.number("offset", 0), call.number("length", 0)
    if (node := call.found()) is None:
        raise Refusal(Kind.NOT_FOUND, f"File {call.path} not found.")
    if call.op == "OPEN" and isinstance(node, File):
        checks.access(call.by, node, call.path, checks.READ)
        if start and start >= node.length:
            raise _beyond(call, start, node)


def _beyond(call: Call, start: int, file: File) -> Refusal:
    return Refusal(Kind.IO, f"Offset={start} out of the range [0, {file.length}); OPEN, path={call.path}")


# --- second steps ---------------------------------------------------------------------------------------------------------------


def _block_size(call: Call) -> int:
    size = call.number("blocksize", call.files.site.section.block_bytes, 1)
    if size < min(BLOCK_BYTES_MIN, call.files.SIZES.packet):
        least = f"dfs.namenode.fs-limits.min-block-size={BLOCK_BYTES_MIN}"
        raise Refusal(Kind.IO, f"Specified block size {size} is less than configured minimum value {least}")
    if size % CHUNK_BYTES:
        raise Refusal(Kind.ILLEGAL, f"Invalid values: dfs.bytes-per-checksum (={CHUNK_BYTES}) must divide block size (={size}).")
    return size


async def create(call: Call) -> Reply:
    flags = call.words("createflag", _CREATE_FLAGS)
    if "APPEND" in flags:
        raise Refusal(Kind.UNSUPPORTED, "createflag=APPEND is not supported: use op=APPEND")
    overwrite, parents = call.flag("overwrite") or "OVERWRITE" in flags, call.flag("createparent", True)
    mode, unmasked = call.mode("permission", 0o644), call.mode("unmaskedpermission", None)
    creation = Creation(mode, replication(call), _block_size(call), overwrite, parents, unmasked)
    await Upload(call.files, call.by, call.path, creation).run(call.request)
    return Reply(201, headers=f"Location: webhdfs://{call.request.headers['host']}{_quoted(call.path)}\r\n")


async def append(call: Call) -> Reply:
    await Upload(call.files, call.by, call.path, None).run(call.request)
    return EMPTY


async def _readable(call: Call) -> File:
    file = checks.file(await call.node(), call.path)
    checks.access(call.by, file, call.path, checks.READ)
    return file


async def open_file(call: Call) -> Reply:
    """The first packet is read before the reply begins, so that it can still be a refusal."""
    start, length = call.number("offset", 0), call.number("length", LONG_MAX)
    file = await _readable(call)
    if start > file.length:
        raise _beyond(call, start, file)
    end = min(start + length, file.length)
    if extents.count(file.extents) == 1 and start < end:
        block, offset, _ = call.files.located(file.extents)[0]
        if whole := call.files.reader.at_once(block, offset + start, offset + end):
            return Reply(200, whole)
    packets = call.files.read(call.path, file, start, end)
    first: list[Buffer] = [*await anext(packets, [])]
    return Reply(200, first, rest=packets, size=end - start)


async def checksum(call: Call) -> Reply:
    file = await _readable(call)
    total = Checksum(file.block_size)
    async for packet in call.files.read(call.path, file, 0, file.length):
        total.add(b"".join(packet))
        await asyncio.sleep(0)
    return json({"FileChecksum": total.shape()})


OPERATIONS: Operations = {
    ("PUT", "CREATE"): partial(_in_two_steps, _check_create, create),
    ("POST", "APPEND"): partial(_in_two_steps, _check_exists, append),
    ("GET", "OPEN"): partial(_in_two_steps, _check_exists, open_file),
    ("GET", "GETFILECHECKSUM"): partial(_in_two_steps, _check_exists, checksum),
}
