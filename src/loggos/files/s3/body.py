"""The body of an S3 request: decoded, hashed as it passes, and verified before its end is reported.

A reader that has seen the end of a body can therefore publish it. Every failed check raises S3Error from a read.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Mapping
from typing import Final, Protocol

from loggos.base.interfaces import Buffer
from loggos.files.http import HttpRequest
from loggos.files.limits import HTTP_CHUNKS_MAX
from loggos.files.namespace.object_metadata import Digests
from loggos.files.s3 import checksums
from loggos.files.s3.aws_chunked import ChunkDecoder
from loggos.files.s3.errors import S3Error
from loggos.files.s3.signatures import ChunkSignatures
from loggos.files.s3.unsupported import not_implemented

_SLICE_BYTES: Final = 256 << 10  # hashed before yielding to the event loop, in less than 1 ms
_FRAMING_BYTES: Final = 4 << 10  # read beyond the content that is needed, so that framing is not read byte by byte
_MD5: Final = re.compile(r"[A-Za-z0-9+/]{22}==")
_SHA256: Final = re.compile(r"[0-9a-fA-F]{64}")
_LENGTH: Final = re.compile(r"[0-9]{1,18}")
_SIGNED_CHUNKS: Final = ("STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER")


class Decoder(Protocol):
    """Separates content from its framing."""

    def feed(self, data: Buffer) -> list[Buffer]:
        """Return the content within the next bytes of the body."""

    def finish(self) -> Mapping[str, str]:
        """Check that the body is complete, and return its trailers."""


class Body:
    """Content that is verified against the digests in `headers`. `algorithm` is that of the checksum to store, or ""."""

    def __init__(
        self, request: HttpRequest, headers: Mapping[str, str], length: int | None, decoder: Decoder | None, sha256: str = ""
    ) -> None:
        self.content_length = length
        self.algorithm = checksums.algorithm_of(headers)
        self._request = request
        self._headers = headers
        self._decoder = decoder
        self._sha256 = sha256
        self._hashes: dict[str, checksums.Hash] = {}
        self._held: deque[Buffer] = deque()
        self._held_bytes = self._size = 0
        self._has_ended = False
        if "content-md5" in headers:
            if not _MD5.fullmatch(headers["content-md5"]):
                raise S3Error(400, "InvalidDigest", "Content-MD5 is invalid: send the 16 bytes of the digest in base64")
            self.compute("MD5")
        if sha256:
            self.compute("SHA256")
        if self.algorithm:
            self.compute(self.algorithm)

    def compute(self, algorithm: str) -> None:
        """Also compute this digest. Call it before the first read."""
        if algorithm not in self._hashes:
            self._hashes[algorithm] = checksums.start(algorithm)

    def digests(self) -> Digests:
        """Return the digests of the whole body."""
        assert self._has_ended
        md5 = self._hashes["MD5"].digest().hex() if "MD5" in self._hashes else ""
        checksum = checksums.encode(self._hashes[self.algorithm]) if self.algorithm else ""
        return Digests(md5, self.algorithm, checksum)

    def receipt(self, etag: str) -> str:
        """Return the headers of the response to an upload of this body."""
        checksum = self.algorithm and f"{checksums.HEADERS[self.algorithm]}: {checksums.encode(self._hashes[self.algorithm])}\r\n"
        return f'ETag: "{etag}"\r\n{checksum}'

    async def take(self, size: int) -> tuple[list[Buffer], int]:
        """Return the next `size` bytes, or fewer at the end of the body, and their count."""
        await self._fill(size)
        left = count = min(size, self._held_bytes)
        self._held_bytes -= count
        taken: list[Buffer] = []
        while left:
            part = self._held.popleft()
            if len(part) > left:
                self._held.appendleft(memoryview(part)[left:])
                part = memoryview(part)[:left]
            taken.append(part)
            left -= len(part)
        return taken, count

    async def _fill(self, size: int) -> None:
        decoder = self._decoder
        while self._held_bytes < size and not self._has_ended:
            wanted = size - self._held_bytes + (_FRAMING_BYTES if decoder else 0)
            received, _ = await self._request.take(min(wanted, _SLICE_BYTES))
            for data in received:
                self.add(decoder.feed(data) if decoder else [data])
            if self._request.has_ended:
                self._verify(decoder.finish() if decoder else {})
                self._has_ended = True
            else:
                await asyncio.sleep(0)

    def add(self, content: list[Buffer]) -> None:
        """Hash decoded content, and hold it for the reader."""
        for part in content:
            for total in self._hashes.values():
                total.update(part)
            self._held.append(part)
            self._held_bytes += len(part)
            self._size += len(part)
        if len(self._held) > HTTP_CHUNKS_MAX:
            self._held = deque([b"".join(self._held)])

    def _verify(self, trailers: Mapping[str, str]) -> None:
        if self.content_length not in (None, self._size):
            reason = f"The body has {self._size} bytes instead of {self.content_length}, so nothing was stored: send it again"
            raise S3Error(400, "IncompleteBody", reason)
        if ",".join(trailers) != self._headers.get("x-amz-trailer", "").lower():
            raise S3Error(400, "MalformedTrailerError", "The trailer is wrong or missing: send the one that x-amz-trailer names")
        if self._sha256 and self._hashes["SHA256"].digest().hex() != self._sha256:
            raise S3Error(400, "XAmzContentSHA256Mismatch", checksums.mismatch("x-amz-content-sha256").reason)
        for algorithm, total in self._hashes.items():
            name = checksums.HEADERS.get(algorithm, "content-md5")
            for sent in (self._headers, trailers):
                if name in sent and sent[name] != checksums.encode(total):
                    raise checksums.mismatch(name)


def open_body(request: HttpRequest, headers: Mapping[str, str], payload_hash: str, chunks: ChunkSignatures | None) -> Body:
    """Return a request's body, in the encoding that `payload_hash`, the value of x-amz-content-sha256, announces."""
    length = headers.get("x-amz-decoded-content-length")
    if length is not None and not _LENGTH.fullmatch(length):
        raise S3Error(400, "InvalidArgument", "x-amz-decoded-content-length is invalid: send the content's length in bytes")
    if payload_hash in (*_SIGNED_CHUNKS, "STREAMING-UNSIGNED-PAYLOAD-TRAILER"):
        decoder = ChunkDecoder(chunks if payload_hash in _SIGNED_CHUNKS else None)
        return Body(request, headers, int(length) if length else None, decoder)
    if payload_hash.startswith("STREAMING-"):
        raise not_implemented(f"The encoding {payload_hash:.64}")
    if "aws-chunked" in headers.get("content-encoding", "").lower() and request.content_length != 0:
        raise S3Error(400, "InvalidRequest", "The body is aws-chunked: name a STREAMING encoding in x-amz-content-sha256")
    sha256 = payload_hash.lower() if _SHA256.fullmatch(payload_hash) else ""
    if not sha256 and payload_hash != "UNSIGNED-PAYLOAD":
        raise S3Error(400, "InvalidArgument", "x-amz-content-sha256 is invalid: send a SHA-256 in hex, or UNSIGNED-PAYLOAD")
    return Body(request, headers, int(length) if length else request.content_length, None, sha256)
