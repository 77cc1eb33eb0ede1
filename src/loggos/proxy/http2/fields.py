"""Translates between HTTP/2's header fields and the heads of HTTP/1.1, which the reverse proxy uses internally.

A *head* is the first line of an HTTP message with its header fields. A request's fields are checked here for anything that would
change their meaning once they are written as text (RFC 9113, sections 8.2 and 8.3). The head then passes through the same parser
as a request of HTTP/1.1.

Responses do not use HPACK's dynamic table. So a connection keeps no state for them, and no field's size depends on another.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from hpack import Encoder, NeverIndexedHeaderTuple

from loggos.proxy.heads import CHUNKED, SIZE_DIGITS_MAX
from loggos.proxy.http2.frames import StreamError

_PSEUDO: Final = frozenset((b":method", b":scheme", b":authority", b":path"))
# Fields that concern one HTTP/1.1 connection. HTTP/2 forbids them.
_FOR_CONNECTIONS: Final = frozenset((b"connection", b"keep-alive", b"proxy-connection", b"transfer-encoding", b"upgrade"))
# Valid names that browsers usually send. They need no special treatment, so they skip the checks.
_COMMON: Final = frozenset(
    b"accept accept-encoding accept-language cache-control content-type if-modified-since if-none-match origin priority referer "
    b"sec-ch-ua sec-ch-ua-mobile sec-ch-ua-platform sec-fetch-dest sec-fetch-mode sec-fetch-site user-agent".split()
)
_NAME: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9a-z-]+")  # a valid field name: a token in lower case
_CACHED_LINES_MAX: Final = 1024
_CACHED_LINE_BYTES_MAX: Final = 512
_ENCODER: Final = Encoder()  # It is given only fields that are never indexed, so it has no state and can be shared.


def request_head(fields: Iterable[tuple[bytes, bytes]], *, has_body: bool) -> tuple[bytes, int | None]:
    """Return a request's head, and its Content-Length or None. Raises StreamError if the fields are invalid.

    A body without a Content-Length is declared as chunked. The separate cookie fields of HTTP/2 are joined into one.
    """
    single: dict[bytes, bytes] = {}  # the fields that may occur only once
    lines = []
    cookies = []
    is_past_pseudo = False  # Pseudo-fields, such as ":path", must precede all other fields.
    for name, value in fields:
        if name in _COMMON:
            lines.append(b"%b: %b\r\n" % (name, value))
            is_past_pseudo = True
            continue
        is_pseudo = name in _PSEUDO and not is_past_pseudo
        is_past_pseudo = not is_pseudo
        if name in single or not (is_pseudo or _NAME.fullmatch(name)):
            raise StreamError("a field's name is invalid, repeated or out of order")
        if is_pseudo or name in (b"host", b"content-length"):
            single[name] = value
        elif name in _FOR_CONNECTIONS or (name == b"te" and value.lower() != b"trailers"):
            raise StreamError("a field is specific to a connection")
        elif name == b"cookie":
            cookies.append(value)
        else:
            lines.append(b"%b: %b\r\n" % (name, value))
    if cookies:
        lines.append(b"cookie: %b\r\n" % b"; ".join(cookies))
    size_bytes = None
    if (digits := single.get(b"content-length")) is not None:
        if not digits.isdigit() or len(digits) > SIZE_DIGITS_MAX:
            raise StreamError("Content-Length is not one number")
        size_bytes = int(digits)
        lines.append(b"content-length: %d\r\n" % size_bytes)
    elif has_body:
        lines.append(CHUNKED)
    lines = [*_first_lines(single), *lines, b"\r\n"]
    head = b"".join(lines)
    # Each line has added one CR and one LF, so any further one comes from the client.
    if not head.count(b"\n") == head.count(b"\r") == len(lines):
        raise StreamError("a field's value has a line break")
    return head, size_bytes


def _first_lines(fields: dict[bytes, bytes]) -> tuple[bytes, bytes]:
    """Return the request line and the Host line for a request's pseudo-fields. Raises StreamError."""
    method = fields.get(b":method")
    authority = fields.get(b":authority") or fields.get(b"host")
    path = fields.get(b":path", b"")
    if not method or not authority or fields.get(b"host", authority).lower() != authority.lower():
        raise StreamError("the request has no method, or not exactly one host")
    if method == b"CONNECT":
        path = authority
    elif not fields.get(b":scheme") or not (path.startswith(b"/") or path == b"*"):
        raise StreamError("the request has no scheme or no path")
    return b"%b %b HTTP/1.1\r\n" % (method, path), b"host: %b\r\n" % authority


def response_block(head: bytes) -> bytes:
    """Return the HPACK encoding of a response's head, which the proxy has built. `head` excludes the final empty line."""
    lines = head.split(b"\r\n")
    status = lines[0].split(b" ", 2)[1]  # as in "HTTP/1.1 200 OK"
    lines[0] = b":status: " + status
    return b"".join([_cached_field(line) if len(line) <= _CACHED_LINE_BYTES_MAX else _field(line) for line in lines])


def _field(line: bytes) -> bytes:
    """Return the HPACK encoding of one header line, or b"" if HTTP/2 forbids the field."""
    name, _, value = line.partition(b": ")
    if name.lower() in _FOR_CONNECTIONS:
        return b""
    return _ENCODER.encode([NeverIndexedHeaderTuple(name.lower(), value.strip())], huffman=False)


_cached_field = lru_cache(_CACHED_LINES_MAX)(_field)
