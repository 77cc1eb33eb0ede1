"""The WebHDFS operations that transfer data: CREATE, APPEND, OPEN and GETFILECHECKSUM.

In Hadoop each takes two requests, the first to the NameNode and the second to a DataNode. Here the first request redirects to the
same node, under the host name that the client used. The parameter `namenoderpcaddress` identifies the second request, as at a
DataNode. `data=true` skips the first request, as in HttpFS. Because the host and port stay the same, clients send their
Basic credentials again. A delegation token is passed on in the URL.

The second request repeats every check, so the first may use stale local state. It catches up with the leader only before it
returns an error.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import lru_cache, partial
from typing import Final
from urllib.parse import quote

from msgspec.structs import replace

from loggos.files.commands import CreateOptions
from loggos.files.downloads import respond_with_range
from loggos.files.errors import ErrorKind, FilesError, file_not_found
from loggos.files.http import HttpResponse
from loggos.files.limits import BLOCK_BYTES_MIN, HTTP_PARSE_CACHE_SIZE, PIN_IDLE_S_MAX
from loggos.files.namespace import checks, paths
from loggos.files.namespace.inodes import File, Inode
from loggos.files.store.pins import VersionKey, version_of
from loggos.files.uploads import Upload
from loggos.files.webhdfs.call import EMPTY, LONG_MAX, PREFIX, SECOND_STEP, SHORT_MAX, Operations, WebHdfsCall, json, parameters
from loggos.files.webhdfs.checksum import CHUNK_BYTES, FileChecksum, WholeFileCrc
from loggos.files.webhdfs.write_operations import replication

_CREATE_FLAGS: Final = (
    "CREATE", "OVERWRITE", "APPEND", "SYNC_BLOCK", "LAZY_PERSIST", "NEW_BLOCK", "NO_LOCAL_WRITE", "SHOULD_REPLICATE",
    "IGNORE_CLIENT_LOCALITY", "NO_LOCAL_RACK",
)  # fmt: skip
_PASSED_ON: Final[dict[str, dict[str, str | None]]] = {  # the parameters that a redirect keeps, in order, with their defaults
    "CREATE": {
        "blocksize": None, "buffersize": None, "createflag": "", "createparent": "true", "lock": None, "locktoken": None,
        "overwrite": "false", "permission": None, "replication": None, "unmaskedpermission": None,
    },
    "APPEND": {"buffersize": None, "lock": None, "locktoken": None},
    "OPEN": {"buffersize": None, "length": None, "offset": "0"},
    "GETFILECHECKSUM": {},
}  # fmt: skip


@lru_cache(HTTP_PARSE_CACHE_SIZE)
def _second_query(query: str, op: str, host: str, is_signed_in: bool) -> str:
    given = parameters(query)
    identity = ("delegation",) if is_signed_in else ("doas", "user.name")
    defaults = {**dict.fromkeys(identity), SECOND_STEP: host, **_PASSED_ON[op]}
    values = [(name, given.get(name, default)) for name, default in defaults.items()]
    return f"op={op}" + "".join([f"&{name}={quote(value, safe=':')}" for name, value in values if value is not None])


def _quoted(path: str) -> str:
    """Quote a path for a redirect URL.

    "CREATE" is escaped too, because older fsspec derives the APPEND URL by replacing every occurrence of that word.
    """
    return quote(path, safe="/+&=").replace("CREATE", "%43REATE")


def is_first_step(call: WebHdfsCall) -> bool:
    """Return whether the request is only answered with the URL of a second one, which transfers the data."""
    if SECOND_STEP in call.params or call.flag("data"):
        return False
    return bool(call.files.context.section.redirects) or call.flag("noredirect")


async def _in_two_steps(
    check: Callable[[WebHdfsCall], None], second: Callable[[WebHdfsCall], Awaitable[HttpResponse]], call: WebHdfsCall
) -> HttpResponse:
    if not is_first_step(call):
        return await second(call)
    try:
        check(call)
    except FilesError:
        await call.files.read_barrier()
        check(call)
    call.files.redirected_s = call.files.env.loop.time()
    host = call.request.headers["host"]
    scheme = "https" if call.is_encrypted or call.request.headers.get("x-forwarded-proto") == "https" else "http"
    is_signed_in = call.session is not None and call.session.caller is not None
    location = f"{scheme}://{host}{PREFIX}{_quoted(call.path)}?{_second_query(call.query, call.op, host, is_signed_in)}"
    return json({"Location": location}) if call.flag("noredirect") else HttpResponse(307, headers=f"Location: {location}\r\n")


# --- first requests -------------------------------------------------------------------------------------------------------------


def _check_create(call: WebHdfsCall) -> None:
    """Check that the parameters of a CREATE can be parsed, before redirecting it. The redirected request checks the rest."""
    call.number("blocksize", 0, 1)
    call.number("replication", 0, 1, SHORT_MAX)
    call.mode("permission", 0)
    call.flag("overwrite")


def _check_exists(call: WebHdfsCall) -> None:
    start = call.number("offset", 0)
    _ = call.number("length", 0)
    if (node := call.lookup()) is None:
        raise FilesError(ErrorKind.NOT_FOUND, f"File {call.path} not found.")
    if call.op == "OPEN" and isinstance(node, File):
        checks.check_access(call.by, node, call.path, checks.READ)
        if start and start >= node.length:
            raise _offset_out_of_range(call, start, node)


def _offset_out_of_range(call: WebHdfsCall, start: int, file: File) -> FilesError:
    return FilesError(ErrorKind.IO, f"Offset={start} out of the range [0, {file.length}); OPEN, path={call.path}")


# --- second requests ------------------------------------------------------------------------------------------------------------


def _block_size(call: WebHdfsCall) -> int:
    size = call.number("blocksize", call.files.context.section.block_bytes, 1)
    if size < min(BLOCK_BYTES_MIN, call.files.SIZES.packet):
        least = f"dfs.namenode.fs-limits.min-block-size={BLOCK_BYTES_MIN}"
        raise FilesError(ErrorKind.IO, f"Specified block size {size} is less than configured minimum value {least}")
    if size % CHUNK_BYTES:
        raise FilesError(
            ErrorKind.HADOOP_ARGUMENT,
            f"Invalid values: dfs.bytes-per-checksum (={CHUNK_BYTES}) must divide block size (={size}).",
        )
    return size


async def create(call: WebHdfsCall) -> HttpResponse:
    """CREATE: store the request's body as a file. With `fileid`, an extension, return the id of the file that has the path."""
    flags = call.words("createflag", _CREATE_FLAGS)
    if "APPEND" in flags:
        raise FilesError(ErrorKind.UNSUPPORTED, "createflag=APPEND is not supported: use op=APPEND")
    overwrite = call.flag("overwrite") or "OVERWRITE" in flags
    parents = call.flag("createparent", True)
    mode = call.mode("permission", 0o644)
    unmasked = call.mode("unmaskedpermission", None)
    creation = CreateOptions(mode, replication(call), _block_size(call), overwrite, parents, unmasked)
    wants_id = call.flag("fileid")
    await Upload(call.files, call.by, call.path, creation).run(call.request)
    if wants_id:
        file = call.machine.tree.resolve(paths.split(call.path)).node
        return json({"long": None if file is None else file.id}, 201)
    scheme = "swebhdfs" if call.is_encrypted else "webhdfs"
    return HttpResponse(201, headers=f"Location: {scheme}://{call.request.headers['host']}{_quoted(call.path)}\r\n")


async def append(call: WebHdfsCall) -> HttpResponse:
    """APPEND: append the request's body to a file."""
    await Upload(call.files, call.by, call.path, None).run(call.request)
    return EMPTY


def _readable(call: WebHdfsCall, node: Inode | None) -> File:
    if node is None:
        raise file_not_found(call.path)
    file = checks.require_file(node, call.path)
    checks.check_access(call.by, file, call.path, checks.READ)
    return file


async def open_file(call: WebHdfsCall) -> HttpResponse:
    """OPEN: stream a byte range of a file."""
    start = call.number("offset", 0)
    end = start + call.number("length", LONG_MAX)
    await call.files.read_barrier()
    if "version" in call.params:
        response = await _open_version(call, start, end)
        if response is not None:
            return response
    file = _readable(call, call.lookup())
    if start > file.length:
        raise _offset_out_of_range(call, start, file)
    return await respond_with_range(call.files, call.path, file, start, min(end, file.length))


async def _open_version(call: WebHdfsCall, start: int, end: int) -> HttpResponse | None:
    """Respond with a range of the version that the request names, or return None if this node cannot serve all of it.

    A header confirms the version, because other servers ignore the parameter.
    """
    files = call.files
    key = VersionKey(call.by.user, call.path, call.text("version"))
    seconds = call.number("pin", 0, maximum=PIN_IDLE_S_MAX)
    node = call.lookup()
    if isinstance(node, File) and version_of(node) == key.version and end <= node.length:
        file = _readable(call, node)
        if seconds:
            files.pins.pin(key.user, key.path, file, seconds)
        response = await respond_with_range(files, call.path, file, start, end)
    else:
        pinned = files.pins.renew(key, seconds)
        if pinned is None or end > pinned.file.length:
            return None
        try:
            response = await respond_with_range(files, call.path, pinned.file, start, end, pinned.blocks)
        except FilesError:  # Its blocks are gone, so the client must not retry.
            return None
    return replace(response, headers=f"X-Loggos-Version: {key.version}\r\n")


async def checksum(call: WebHdfsCall) -> HttpResponse:
    """GETFILECHECKSUM: read the whole file and return Hadoop's checksum of it, or with `crc32c` its plain CRC-32C."""
    file = _readable(call, await call.require_inode())
    total = WholeFileCrc() if call.flag("crc32c") else FileChecksum(file.block_size)
    async for packet in call.files.read(call.path, file, 0, file.length):
        for chunk in packet:
            total.add(chunk)
        await asyncio.sleep(0)
    return json({"FileChecksum": total.to_json()})


OPERATIONS: Operations = {
    ("PUT", "CREATE"): partial(_in_two_steps, _check_create, create),
    ("POST", "APPEND"): partial(_in_two_steps, _check_exists, append),
    ("GET", "OPEN"): partial(_in_two_steps, _check_exists, open_file),
    ("GET", "GETFILECHECKSUM"): partial(_in_two_steps, _check_exists, checksum),
}
