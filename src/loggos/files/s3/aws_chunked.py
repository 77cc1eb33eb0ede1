"""Removes the aws-chunked framing from a body, and verifies the signatures in it.

Each chunk is `SIZE[;chunk-signature=HEX]`, CRLF, the data and CRLF. After an empty chunk come the trailer's lines. Data is passed
on before its chunk's signature is checked, so memory does not depend on a chunk's size. That is safe because nothing is published
before the body has ended.
"""

from __future__ import annotations

import hashlib
import re
from typing import Final

from loggos.base.interfaces import Buffer
from loggos.files.s3.errors import S3Error
from loggos.files.s3.signatures import ChunkSignatures

_LINE_BYTES_MAX: Final = 512  # A line has at most a size and a signature.
_TRAILERS_MAX: Final = 2  # a checksum and a signature
_LINE_CREDIT_MAX: Final = 2_048  # lines in a row with little data between them; more would stall the event loop
_BYTES_PER_LINE: Final = 128  # of data, which earn the credit for a line. S3 requires chunks of 8 KiB.
_HEAD: Final = re.compile(r"([0-9A-Fa-f]{1,16})(?:;chunk-signature=([0-9a-f]{64}))?")


def _invalid(reason: str) -> S3Error:
    return S3Error(400, "IncompleteBody", f"The aws-chunked body {reason}, so nothing was stored: send it again")


class ChunkDecoder:
    """Decodes one body. `signatures` is None if its chunks are unsigned."""

    def __init__(self, signatures: ChunkSignatures | None) -> None:
        self._signatures = signatures
        self._signature = ""
        self._hash = hashlib.sha256()
        self._line = b""
        self._line_credit = _LINE_CREDIT_MAX
        self._left = 0  # of the chunk's data
        self._is_after_data = self._is_in_trailer = False
        self._trailers: dict[str, str] = {}

    def feed(self, data: Buffer) -> list[Buffer]:
        """Return the content within the next bytes of the body, without copying it."""
        content: list[Buffer] = []
        rest = memoryview(data)
        while rest:
            if self._left:
                part = rest[: self._left]
                content.append(part)
                self._left -= len(part)
                rest = rest[len(part) :]
                if self._signatures:
                    self._hash.update(part)
                continue
            text, newline, _ = bytes(rest[:_LINE_BYTES_MAX]).partition(b"\n")
            rest = rest[len(text) + len(newline) :]
            self._line += text
            if len(self._line) >= _LINE_BYTES_MAX:
                raise _invalid("has a chunk with a wrong size")
            if newline:
                self._on_line(self._line.decode("latin-1").removesuffix("\r"))
                self._line = b""
        return content

    def _on_line(self, line: str) -> None:
        self._line_credit -= 1
        if self._line_credit < 0:
            raise S3Error(400, "InvalidChunkSizeError", "The aws-chunked body has too many tiny chunks: send 8 KiB in each")
        if self._is_in_trailer:
            if line:  # minio-go puts an empty line before the trailer's signature.
                name, _, value = line.partition(":")
                self._trailers[name.lower()] = value.strip()
            if len(self._trailers) > _TRAILERS_MAX:
                raise _invalid("has too many trailers")
        elif self._is_after_data and not line:
            self._is_after_data = False
            self._end_chunk()
        else:
            head = None if self._is_after_data else _HEAD.fullmatch(line)
            if head is None:
                raise _invalid("has a chunk with a wrong size")
            self._left = int(head[1], 16)
            self._line_credit = min(_LINE_CREDIT_MAX, self._line_credit + self._left // _BYTES_PER_LINE)
            self._signature = head[2] or ""
            self._is_after_data = True
            if not self._left:
                self._is_in_trailer = True
                self._end_chunk()

    def _end_chunk(self) -> None:
        if self._signatures:
            self._signatures.check_chunk(self._hash.hexdigest(), self._signature)
            self._hash = hashlib.sha256()

    def finish(self) -> dict[str, str]:
        """Return the trailers. Raises S3Error if the body was cut off, or if their signature is wrong."""
        if not self._is_in_trailer or self._line:
            raise _invalid("was cut off")
        signature = self._trailers.pop("x-amz-trailer-signature", "")
        if self._signatures and self._trailers:
            lines = "".join([f"{name}:{value}\n" for name, value in self._trailers.items()])
            self._signatures.check_trailer(lines.encode("latin-1"), signature)
        return self._trailers
