"""One load generator for S3 and WebHDFS. It signs each S3 request, but hashes each body only once, before the measurement."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import hmac
import random
import re
import ssl
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import cache
from typing import Final, NamedTuple
from urllib.parse import quote

from loggos.bench.clusters import HOST, ClusterError
from loggos.bench.files.load import MB, StreamPair
from loggos.host import loop
from loggos.security.basic_auth import format_basic

BUCKET: Final = "bench"
TIMEOUT_S: Final = 120
_BYTES: Final = random.Random(1).randbytes(MB)
_LENGTH: Final = re.compile(rb"(?i)\ncontent-length: (\d+)")


class Request(NamedTuple):
    """A request for `key` in the bucket. `size` is the length of a PUT's body, or of a GET's response."""

    method: str
    key: str
    size: int = 0
    query: str = ""  # in the canonical form of Signature Version 4
    signs_body: bool = False


class Outcome(NamedTuple):
    """The wall time and the servers' CPU time of some requests, and the end of one response."""

    wall_s: float
    cpu_s: float
    response: bytes


def _body(size: int) -> Iterator[bytes]:
    return (_BYTES[: size - at] for at in range(0, size, MB))


@cache
def digests(size: int) -> tuple[str, str]:
    """Return the CRC32 and the SHA-256 of the body of this size, as S3's headers spell them."""
    crc = 0
    sha = hashlib.sha256()
    for piece in _body(size):
        crc = zlib.crc32(piece, crc)
        sha.update(piece)
    return base64.b64encode(crc.to_bytes(4)).decode(), sha.hexdigest()


@cache
def _signing_key(secret: str, scope: str) -> bytes:
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    return key


@dataclass(frozen=True)
class S3Endpoint:
    """A server on loopback. `cpu_s()` returns the CPU seconds that all its processes have used."""

    label: str
    port: int
    key: str
    secret: str
    cpu_s: Callable[[], float]
    tls: ssl.SSLContext | None = None

    def head(self, request: Request) -> str:
        """Return the request line and all headers but the length."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/us-east-1/s3/aws4_request"
        path = f"/{BUCKET}/{request.key}".removesuffix("/")
        payload = digests(request.size)[1] if request.signs_body else "UNSIGNED-PAYLOAD"
        headers = {"host": f"{HOST}:{self.port}"}
        if request.method == "POST":
            headers["x-amz-checksum-algorithm"] = "CRC32"
        elif request.method == "PUT" and request.size:
            headers["x-amz-checksum-crc32"] = digests(request.size)[0]
        headers |= {"x-amz-content-sha256": payload, "x-amz-date": now}
        lines = [f"{name}:{value}" for name, value in headers.items()]
        names = ";".join(headers)
        canonical = "\n".join([request.method, path, request.query, *lines, "", names, payload])
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"
        signature = hmac.digest(_signing_key(self.secret, scope), text.encode(), "sha256").hex()
        lines.append(f"authorization:AWS4-HMAC-SHA256 Credential={self.key}/{scope},SignedHeaders={names},Signature={signature}")
        return "\r\n".join([f"{request.method} {path}{request.query and '?'}{request.query} HTTP/1.1", *lines])

    def parts(self, whole: Request, count: int) -> list[Request]:
        """Begin a multipart upload, and return the requests for `count` parts that are like `whole`."""
        response = self.send([Request("POST", whole.key, query="uploads=")]).response
        upload = quote(re.findall(rb"<UploadId>(.*?)<", response)[0], safe="")
        return [whole._replace(query=f"partNumber={number + 1}&uploadId={upload}") for number in range(count)]

    def send(self, requests: Iterable[Request], clients: int = 1) -> Outcome:
        """Send the requests over `clients` connections, whose setup is not measured. Raises ClusterError."""
        left = iter(requests)

        async def client(streams: StreamPair) -> bytes:
            last = b""
            for request in left:
                last = await self._exchange(*streams, request)
            return last

        async def run() -> Outcome:
            async with asyncio.timeout(TIMEOUT_S), AsyncExitStack() as stack:
                connections = await asyncio.gather(*[self._connect(stack) for _ in range(clients)])
                before_s = self.cpu_s()
                began_s = time.perf_counter()
                responses = await asyncio.gather(*map(client, connections))
                return Outcome(time.perf_counter() - began_s, self.cpu_s() - before_s, responses[0])

        return loop.run(run)

    async def _connect(self, stack: AsyncExitStack) -> StreamPair:
        reader, writer = await asyncio.open_connection(HOST, self.port, limit=MB, ssl=self.tls)
        stack.callback(writer.transport.abort)
        if self.tls:  # The server ends its handshake after the client does.
            writer.write(f"OPTIONS / HTTP/1.1\r\nHost: {HOST}\r\n\r\n".encode())
            await reader.readuntil(b"\r\n\r\n")
        return reader, writer

    async def _exchange(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: Request) -> bytes:
        size = request.size if request.method == "PUT" else 0
        pieces = _body(size)
        writer.writelines([f"{self.head(request)}\r\nContent-Length: {size}\r\n\r\n".encode(), next(pieces, b"")])
        for piece in pieces:
            await writer.drain()
            writer.write(piece)
        head = await reader.readuntil(b"\r\n\r\n")
        found = _LENGTH.search(head)
        length = int(found[1]) if found else 0
        if not head.startswith(b"HTTP/1.1 20") or (request.method == "GET" and length != request.size):
            raise ClusterError(f"{self.label}: {request}: {head.splitlines()[0]!r} {await reader.read(min(length, 400))!r}")
        received = b""
        for expected in _body(length):
            received = await reader.readexactly(len(expected))
            if request.method == "GET" and received != expected:
                raise ClusterError(f"{self.label}: {request.key} does not hold what was written")
        return received


class WebHdfsEndpoint(S3Endpoint):
    """The same requests through WebHDFS, each in one step. `key` and `secret` are a user's name and secret."""

    def head(self, request: Request) -> str:
        op = {"PUT": "CREATE&data=true", "GET": "OPEN&data=true"}[request.method]
        target = f"/webhdfs/v1/{BUCKET}/{request.key}?op={op}&user.name={self.key}"
        authorization = f"\r\nAuthorization: {format_basic(self.key, self.secret)}" if self.secret else ""
        return f"{request.method} {target} HTTP/1.1\r\nHost: {HOST}:{self.port}{authorization}"

    def parts(self, whole: Request, count: int) -> list[Request]:
        return [whole._replace(key=f"{whole.key}/{number}") for number in range(count)]
