"""A load generator for any WebHDFS server.

Each client keeps one connection for the first step of a request. By default it opens a new connection for each redirected second
step, because a DataNode requires that.
"""

from __future__ import annotations

import asyncio
import random
import re
from typing import Final

from loggos.base.users import process_user
from loggos.bench.clusters import ClusterError

MB: Final = 1_000_000
_BYTES: Final = random.Random(1).randbytes(MB)
_LOCATION: Final = re.compile(r"(?i)\nlocation: http://[^/]*:(\d+)(\S+)")
StreamPair = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def _connect(port: int) -> StreamPair:
    return await asyncio.open_connection("127.0.0.1", port, limit=MB)


async def _request(streams: StreamPair, port: int, method: str, target: str, size: int, status: int) -> str:
    """Send a request with a body of `size` bytes, and return the response head. Raises ClusterError on an unexpected status."""
    reader, writer = streams
    head = f"{method} {target} HTTP/1.1\r\nHost: 127.0.0.1:{port}\r\nContent-Length: {size}\r\n\r\n".encode()
    writer.write(head + _BYTES[:size])
    for at in range(MB, size, MB):
        writer.write(_BYTES[: size - at])
        await writer.drain()
    while (reply := (await reader.readuntil(b"\r\n\r\n")).decode()).startswith("HTTP/1.1 100"):
        pass
    if not reply.startswith(f"HTTP/1.1 {status}"):
        raise ClusterError(f"{method} {target}: {reply.splitlines()[0]} {await reader.read(300)!r}")
    return reply


def _target(path: str, op: str) -> str:
    return f"/webhdfs/v1{path}?op={op}&user.name={process_user()}"


async def transfer(port: int, op: str, paths: list[str], size: int, clients: int, reuse_connection: bool = False) -> None:
    """Write (CREATE) or read (OPEN) the files with concurrent clients, verifying every byte that is read.

    With `reuse_connection`, a redirect to the same port is followed on the same connection, as the `hdfs` package and fsspec do.
    """
    left = iter(paths)
    method = "PUT" if op == "CREATE" else "GET"

    async def client() -> None:
        kept = await _connect(port)
        for path in left:
            redirect_port, target = _LOCATION.findall(await _request(kept, port, method, _target(path, op), 0, 307))[0]
            reader, writer = second = (
                kept if reuse_connection and int(redirect_port) == port else await _connect(int(redirect_port))
            )
            await _request(second, int(redirect_port), method, target, *((size, 201) if op == "CREATE" else (0, 200)))
            for at in range(0, size if op == "OPEN" else 0, MB):
                if await reader.readexactly(min(MB, size - at)) != _BYTES[: size - at]:
                    raise ClusterError(f"{path} does not hold what was written")
            if second is not kept:
                writer.close()
        kept[1].close()

    await asyncio.gather(*[client() for _ in range(clients)])


async def delete(port: int, path: str) -> None:
    """Delete a path recursively."""
    streams = await _connect(port)
    await _request(streams, port, "DELETE", _target(path, "DELETE&recursive=true"), 0, 200)
    streams[1].close()
