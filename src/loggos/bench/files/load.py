"""A load generator for any WebHDFS server.

Each client keeps one connection for the first step of a request. By default it opens a new connection for each redirected second
step, because a DataNode requires that.
"""

from __future__ import annotations

import asyncio
import random
import re
import ssl
from collections.abc import Iterable
from typing import Final, NamedTuple

from loggos.base.users import process_user
from loggos.bench.clusters import ClusterError

MB: Final = 1_000_000
_BYTES: Final = random.Random(1).randbytes(MB)
_LOCATION: Final = re.compile(r"(?i)\nlocation: https?://[^/]*:(\d+)(\S+)")
StreamPair = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Access(NamedTuple):
    """How to reach a secured server: the TLS context, and the whole line of the Authorization header."""

    tls: ssl.SSLContext | None = None
    header: str = ""


PLAIN: Final = Access()


async def _connect(port: int, access: Access) -> StreamPair:
    return await asyncio.open_connection("127.0.0.1", port, limit=MB, ssl=access.tls)


async def _request(streams: StreamPair, port: int, access: Access, method: str, target: str, size: int, status: int) -> str:
    """Send a request with a body of `size` bytes, and return the response head. Raises ClusterError on an unexpected status."""
    reader, writer = streams
    head = f"{method} {target} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\n{access.header}Content-Length: {size}\r\n\r\n".encode()
    writer.write(head + _BYTES[:size])
    for at in range(MB, size, MB):
        writer.write(_BYTES[: size - at])
        await writer.drain()
    while True:
        reply = (await reader.readuntil(b"\r\n\r\n")).decode()
        if not reply.startswith("HTTP/1.1 100"):
            break
    if not reply.startswith(f"HTTP/1.1 {status}"):
        raise ClusterError(f"{method} {target}: {reply.splitlines()[0]} {await reader.read(300)!r}")
    return reply


def _target(path: str, op: str, access: Access) -> str:
    return f"/webhdfs/v1{path}?op={op}" + ("" if access.header else f"&user.name={process_user()}")


async def transfer(
    port: int, op: str, paths: Iterable[str], size: int, clients: int, reuse_connection: bool = False, access: Access = PLAIN
) -> None:
    """Write (CREATE) or read (OPEN) the files with concurrent clients, verifying every byte that is read.

    With `reuse_connection`, a redirect to the same port is followed on the same connection, as the `hdfs` package and fsspec do.
    """
    left = iter(paths)
    method = "PUT" if op == "CREATE" else "GET"

    async def client(kept: StreamPair) -> None:
        for path in left:
            redirect = await _request(kept, port, access, method, _target(path, op, access), 0, 307)
            redirect_port, target = _LOCATION.findall(redirect)[0]
            reader, writer = second = (
                kept if reuse_connection and int(redirect_port) == port else await _connect(int(redirect_port), access)
            )
            await _request(second, int(redirect_port), access, method, target, *((size, 201) if op == "CREATE" else (0, 200)))
            for at in range(0, size if op == "OPEN" else 0, MB):
                if await reader.readexactly(min(MB, size - at)) != _BYTES[: size - at]:
                    raise ClusterError(f"{path} does not hold what was written")
            if second is not kept:
                writer.close()
        kept[1].close()

    connections = await asyncio.gather(*[_connect(port, access) for _ in range(clients)])
    await asyncio.gather(*map(client, connections))


async def rename(port: int, paths: list[str], numbers: Iterable[int], access: Access = PLAIN) -> None:
    """Rename each file again and again with a client of its own, until the clients have used up `numbers` as suffixes."""
    left = iter(numbers)

    async def client(path: str) -> None:
        reader, writer = streams = await _connect(port, access)
        source = path
        for number in left:
            destination = f"{path}-{number}"
            target = _target(source, f"RENAME&destination={destination}", access)
            head = await _request(streams, port, access, "PUT", target, 0, 200)
            if b"true" not in await reader.readuntil(b"0\r\n\r\n" if "chunked" in head else b"}"):
                raise ClusterError(f"{source} was not renamed")
            source = destination
        writer.close()

    await asyncio.gather(*map(client, paths))


async def delete(port: int, path: str, access: Access = PLAIN) -> None:
    """Delete a path recursively."""
    streams = await _connect(port, access)
    await _request(streams, port, access, "DELETE", _target(path, "DELETE&recursive=true", access), 0, 200)
    streams[1].close()
