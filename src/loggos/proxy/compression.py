"""Decides which of the reverse proxy's responses are compressed, adapts their heads, and compresses large pieces in a thread.

A *head* is the first line of an HTTP message with its header fields. A *piece* is the part of a body that has arrived at once,
and a *coding* is gzip or zstd.

Compression is optional, so it is reduced when it would cost too much. gzip replaces zstd when the zstd encoders take too much
memory, and a response stays plain (uncompressed) while too many bytes wait for the thread.
"""

from __future__ import annotations

import asyncio
import re
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final
from weakref import WeakSet

from loggos.proxy.encoders import Encoder, GzipEncoder, ZstdEncoder
from loggos.proxy.entity_tags import mark_tag, strong_tag

if TYPE_CHECKING:
    from loggos.proxy.heads import Request, Response

BODY_BYTES_MIN: Final = 1 << 10  # a smaller body fits into one packet anyway
INLINE_BYTES_MAX: Final = 16 << 10  # A piece up to this size is compressed in the event loop, in less than a millisecond.
BACKLOG_BYTES_MAX: Final = 8 << 20  # While more bytes than this wait for the thread, further responses stay plain.
ZSTD_SHARE: Final = 1 / 16  # All zstd encoders together may use this share of the proxy's memory for clients.

# These match a head in lower case, in which each field follows a line break.
# _TEXT matches the content types that are worth compressing: text except event streams, JSON, XML, raw fonts and the like.
_TEXT: Final = re.compile(
    rb"\ncontent-type: (?:text/(?!event-stream)[\w.+-]+|[\w./-]+\+(?:json|xml)|font/[ot]tf"
    rb"|application/(?:x-)?(?:javascript|json|jsonl|ndjson|xml|yaml|toml|wasm))[\s;]"
)
# A response with one of these fields must keep its bytes: it is encoded already, forbids changes, or has a digest or signature.
_FINAL: Final = re.compile(
    rb"\n(?:content-encoding:|cache-control:.*no-transform|(?:content-|repr-)?digest:|content-md5:|signature:)"
)
# A Vary field that already covers Accept-Encoding.
_VARIES: Final = re.compile(rb"\nvary:.*[ ,](?:accept-encoding|\*)[\s,]")
_WANTS_PLAIN: Final = re.compile(rb"\n(?:range:|cache-control:.*no-transform)")
_CREDENTIALS: Final = re.compile(rb"\n(?:cookie|authorization):")
_ACCEPTED: Final = re.compile(rb"\naccept-encoding:(.*)")
# One item of Accept-Encoding. The groups are its name and its optional weight.
_CODING: Final = re.compile(rb"\s*(zstd|gzip|identity|\*)\s*(?:;\s*q=([01](?:\.[0-9]{0,3})?)\s*)?")
_CODINGS_MAX: Final = 16  # Only this many items of Accept-Encoding are examined.


class Compression:
    """The thread and the limits that all compressed responses share. `memory_bytes_max` is the proxy's memory for clients."""

    def __init__(self, memory_bytes_max: int) -> None:
        self._thread = ThreadPoolExecutor(1, "loggos compression")
        self._backlog_bytes = 0
        self._zstd: WeakSet[ZstdEncoder] = WeakSet()
        self._zstd_max = memory_bytes_max * ZSTD_SHARE // ZstdEncoder().held_bytes()

    def begin(self, request: Request, response: Response, is_early: bool = False) -> Encoder | None:
        """Adapt the head of a final response, and return an encoder for its body, or None if the body stays plain.

        A response `is_early` if its request is still being sent. The connection may then be reset at any moment, so the response
        cannot wait for the thread, and stays plain.
        """
        size_bytes = response.fields.size_bytes
        lines = response.fields.lines
        # A small 206 or 304 may stand for a large resource, so its head may still need adapting.
        if size_bytes is not None and size_bytes < BODY_BYTES_MIN and response.status not in (206, 304):
            return None
        head = _lowered(lines)
        if response.status == 304:
            _adapt_not_modified(request, lines, head)
            return None
        if not _TEXT.search(head) or _FINAL.search(head):
            return None
        _add_vary(lines, head)
        # A body that is done already is empty. A 205 has no content, and the range of a 206 refers to the plain bytes.
        if is_early or response.body.is_done or response.status in (205, 206) or self._backlog_bytes > BACKLOG_BYTES_MAX:
            return None
        encoder = self._choose(_accepted_codings(request))
        if encoder is not None:
            lines.append(b"Content-Encoding: %b\r\n" % encoder.NAME)
            _describe_coded(lines, encoder.NAME)
            response.is_sized = False
        return encoder

    def _choose(self, codings: list[bytes]) -> Encoder | None:
        """Return a zstd encoder if the client prefers zstd and memory allows, or else a gzip encoder if accepted, or else None.
        """
        prefers_zstd = codings[:1] == [ZstdEncoder.NAME]
        if prefers_zstd and len(self._zstd) < self._zstd_max:
            encoder = ZstdEncoder()
            self._zstd.add(encoder)
            return encoder
        return GzipEncoder() if GzipEncoder.NAME in codings else None

    async def encode(self, encoder: Encoder, piece: bytes, is_last: bool) -> bytes:
        """Compress a piece in the thread."""
        self._backlog_bytes += len(piece)
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, encoder.encode, piece, is_last)
        finally:
            self._backlog_bytes -= len(piece)

    def close(self) -> None:
        """End the thread."""
        self._thread.shutdown(cancel_futures=True)


def _lowered(lines: list[bytes]) -> bytes:
    """Return header lines in the form that the patterns above match."""
    return b"\n" + b"".join(lines).lower()


def _adapt_not_modified(request: Request, lines: list[bytes], head: bytes) -> None:
    """Make a 304 describe the response that the client has, whose fields it replaces in a cache (RFC 9111, section 3.2)."""
    # `tag_codings` maps each ETag in the request's conditions to the coding of the client's cached copy.
    coding = (request.tag_codings or {}).get(strong_tag(lines))
    if coding:
        _describe_coded(lines, coding)
    if coding or b"\nvary:" in head or b"\netag: w/" in head:
        _add_vary(lines, head)


def _describe_coded(lines: list[bytes], coding: bytes) -> None:
    """Replace or drop the fields that are true only of the plain body."""
    lines[:] = [line for line in lines if not line.lower().startswith((b"content-length:", b"accept-ranges:"))]
    mark_tag(lines, coding)


def _add_vary(lines: list[bytes], head: bytes) -> None:
    """Add Accept-Encoding to the response's Vary field. An existing field is extended, since some caches read only one."""
    if _VARIES.search(head):
        return
    for number, line in enumerate(lines):
        if line[:5].lower() == b"vary:" and line[5:].strip():
            lines[number] = line.rstrip() + b", Accept-Encoding\r\n"
            return
    lines.append(b"Vary: Accept-Encoding\r\n")


def _accepted_codings(request: Request) -> list[bytes]:
    """Return the codings that a response may have, beginning with the preferred one (RFC 9110, section 12.5.3)."""
    head = _lowered(request.fields.lines)
    accepted = b",".join(_ACCEPTED.findall(head))
    # In the attack BREACH, another site sends requests with the visitor's credentials, and learns secrets from compressed sizes.
    may_be_breach = b"\nsec-fetch-site: cross-site" in head and _CREDENTIALS.search(head)
    if not accepted or not request.is_http11 or may_be_breach or _WANTS_PLAIN.search(head):
        return []
    matches = map(_CODING.fullmatch, accepted.split(b",", _CODINGS_MAX))
    weights = {found[1]: float(found[2] or 1) for found in matches if found}
    weights.setdefault(b"gzip", weights.get(b"*", 0))
    plain_weight = weights.get(b"identity", 0)
    wanted = [name for name in (b"zstd", b"gzip") if weights.get(name, 0) > 0 and weights[name] >= plain_weight]
    return sorted(wanted, key=lambda name: -weights[name])
