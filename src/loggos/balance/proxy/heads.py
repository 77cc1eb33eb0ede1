"""Parses the heads of requests and responses, and builds the ones that the proxy sends in their place, without I/O.

httptools (llhttp, in strict mode) checks the syntax. It is given one head at a time and never a body, so that it cannot run ahead
into a pipelined request. Fields that concern only one connection are dropped (RFC 9110, section 7.6.1), and the fields that route
or frame a message are written from their parsed values.
"""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

from loggos.balance.middleware.header import HEADER
from loggos.balance.proxy.bodies import BadMessageError, Body, ChunkedBody, SizedBody
from loggos.balance.proxy.settings import FIELDS_MAX, HEAD_BYTES_MAX

LOAD_FIELD: Final = HEADER.encode()
CHUNKED: Final = b"Transfer-Encoding: chunked\r\n"
CLOSE: Final = b"Connection: close\r\n"
KEEP_ALIVE: Final = b"Connection: keep-alive\r\n"
UPGRADE: Final = b"Connection: upgrade\r\nUpgrade: websocket\r\n"

_IDEMPOTENT: Final = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))  # RFC 9110, section 9.2.2
_HOP_BY_HOP: Final = (b"connection", b"keep-alive", b"proxy-connection", b"te", b"trailer", b"transfer-encoding", b"upgrade")
_FORWARDED: Final = (
    b"x-forwarded-for",
    b"x-forwarded-host",
    b"x-forwarded-proto",
    b"x-forwarded-port",
    b"x-real-ip",
    b"forwarded",
)
_HELD_IN_RESPONSES: Final = frozenset((*_HOP_BY_HOP, b"content-length", LOAD_FIELD))
_HELD_IN_REQUESTS: Final = frozenset(
    # WSGI servers may read "_" as "-", and CGI turns the field Proxy into the variable HTTP_PROXY.
    [spelling for name in (*_HOP_BY_HOP, *_FORWARDED, b"content-length") for spelling in (name, name.replace(b"-", b"_"))]
    + [b"host", b"proxy"]
)
_AUTHORITY: Final = re.compile(rb"(\[[0-9A-Fa-f:.]+\]|[0-9A-Za-z._~%-]*)(?::[0-9]*)?")
_ABSOLUTE_TARGET: Final = re.compile(rb"https?://([^/?]+)/?(.*)", re.IGNORECASE)
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.([01]) (([1-9][0-9][0-9])(?: [\t\x20-\x7e\x80-\xff]*)?)\r\n")
_CHECKED_EARLY_BYTES: Final = 1 << 10


def find_head_end(data: bytes) -> int:
    """Return the length of the head at the start of `data`, or 0 if it is incomplete. Raises BadMessageError if it is huge."""
    end = data.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX)
    if end >= 0:
        return end + 4
    if len(data) >= HEAD_BYTES_MAX:
        raise BadMessageError(f"the head is longer than {HEAD_BYTES_MAX} bytes")
    return 0


def check_start(data: bytes, parser: type[HttpRequestParser | HttpResponseParser]) -> None:
    """Raise BadMessageError if an incomplete head is already invalid, so that garbage is not left waiting for a timeout."""
    try:
        parser(None).feed_data(data[:_CHECKED_EARLY_BYTES])
    except (HttpParserError, HttpParserUpgrade) as error:
        raise BadMessageError(f"the head is not HTTP/1.1 ({error})") from None


class _Head:
    """What the heads of requests and responses share.

    `lines` are the fields that are forwarded. `held` has the others by lower-case name, and joins repeated ones with commas.
    """

    __slots__ = ("_held_names", "held", "is_chunked", "is_http11", "keeps_alive", "lines", "options")

    is_http11: bool

    def on_header(self, name: bytes, value: bytes) -> None:
        """Called by httptools for each field."""
        key = name.lower()
        if key not in self._held_names:
            self.lines.append(b"%b: %b\r\n" % (name, value))
        elif key in self.held:
            self.held[key] += b"," + value.strip()
        else:
            self.held[key] = value.strip()

    def _parse(self, head: bytes, parser: type[HttpRequestParser | HttpResponseParser], held_names: frozenset[bytes]) -> None:
        self._held_names = held_names
        self.lines: list[bytes] = []
        self.held: dict[bytes, bytes] = {}
        try:
            parser(self).feed_data(head)
        except HttpParserUpgrade:
            pass
        except HttpParserError as error:
            raise BadMessageError(f"the head is not HTTP/1.1 ({error})") from None
        if len(self.lines) > FIELDS_MAX:
            raise BadMessageError(f"the head has more than {FIELDS_MAX} fields")
        self.keeps_alive = self.is_http11
        self.options: frozenset[bytes] | tuple[()] = ()
        if b"connection" in self.held:
            self._apply_options(self.held[b"connection"].lower())
        self.is_chunked = b"transfer-encoding" in self.held
        if self.is_chunked:
            is_ambiguous = not self.is_http11 or b"content-length" in self.held  # RFC 9112, section 6.1
            if is_ambiguous or self.held[b"transfer-encoding"].lower() != b"chunked":
                raise BadMessageError("Transfer-Encoding must be just chunked, in HTTP/1.1, and without Content-Length")

    def _apply_options(self, connection: bytes) -> None:
        if connection == b"keep-alive":  # as browsers send with every request
            self.keeps_alive = True
            return
        self.options = options = frozenset(option.strip() for option in connection.split(b","))
        self.keeps_alive = b"close" not in options and (self.is_http11 or b"keep-alive" in options)
        self.lines = [line for line in self.lines if line[: line.index(b":")].lower() not in options]

    def _sized_body(self) -> SizedBody:
        """Return the body of a message with a Content-Length, and add that field."""
        digits = self.held[b"content-length"]
        if not digits.isdigit() or len(digits) > 18:
            raise BadMessageError("Content-Length is not one number")
        size_bytes = int(digits)
        self.lines.append(b"Content-Length: %d\r\n" % size_bytes)
        return SizedBody(size_bytes)

    def _names_websocket(self) -> bool:
        return b"upgrade" in self.options and self.held.get(b"upgrade", b"").lower() == b"websocket"


class Request(_Head):
    """A request's head. `host` is its host name in lower case, and `body` is None if it has none. Raises BadMessageError."""

    __slots__ = ("_authority", "_target", "body", "host", "method", "wants_tunnel")

    def __init__(self, head: bytes) -> None:
        words = head[: head.index(b"\r\n")].split(b" ")
        if len(words) != 3 or words[2] not in (b"HTTP/1.1", b"HTTP/1.0"):
            raise BadMessageError("the request line is not METHOD TARGET HTTP/1.1")
        self.method, self._target, version = words
        self.is_http11 = version == b"HTTP/1.1"
        self._parse(head, HttpRequestParser, _HELD_IN_REQUESTS)
        if self.is_http11 and b"host" not in self.held:
            raise BadMessageError("the request has no Host field")
        self._authority = self.held.get(b"host", b"")
        if self._target[:1] != b"/" or self.method == b"CONNECT":
            self._resolve_target()
        authority = _AUTHORITY.fullmatch(self._authority)
        if authority is None:
            raise BadMessageError("the request's host is invalid, or is given twice")
        self.host = authority[1].lower()
        self.body: Body | None = None
        if self.is_chunked:
            self.lines.append(CHUNKED)
            self.body = ChunkedBody()
        elif b"content-length" in self.held and not (body := self._sized_body()).is_done:
            self.body = body
        self.wants_tunnel = bool(self.options) and self._may_upgrade() and self._names_websocket()
        if self.wants_tunnel:
            self.lines.append(UPGRADE)

    def _may_upgrade(self) -> bool:
        return self.method == b"GET" and self.is_http11 and self.body is None

    def _resolve_target(self) -> None:
        """Handle a target that is no path. The host in an absolute one replaces the Host field (RFC 9112, section 3.2.2)."""
        if self.method == b"CONNECT":
            raise BadMessageError("this is a reverse proxy, which does not support CONNECT", 501)
        if absolute := _ABSOLUTE_TARGET.fullmatch(self._target):
            self._authority = absolute[1]
            self._target = b"/" + absolute[2]
        elif (self.method, self._target) != (b"OPTIONS", b"*"):
            raise BadMessageError("the request's target is neither a path nor an HTTP URL")

    @property
    def is_idempotent(self) -> bool:
        """Whether the request may be repeated after a replica has received it."""
        return self.method in _IDEMPOTENT

    def rebuilt(self, peer: bytes, scheme: bytes, trusts_forwarded: bool) -> bytes:
        """Return the head to send to a replica, for a client at the IP address `peer`."""
        host = self._authority
        if trusts_forwarded:
            held = self.held
            peer = held[b"x-forwarded-for"] + b", " + peer if b"x-forwarded-for" in held else peer
            host = held.get(b"x-forwarded-host", host)
            scheme = held.get(b"x-forwarded-proto", scheme)
        return (
            b"%b %b HTTP/1.1\r\nHost: %b\r\n%b"
            b"Via: 1.%d loggos\r\nX-Forwarded-For: %b\r\nX-Forwarded-Host: %b\r\nX-Forwarded-Proto: %b\r\n\r\n"
        ) % (self.method, self._target, self._authority, b"".join(self.lines), self.is_http11, peer, host, scheme)


class Response(_Head):
    """The head of a response to `request`. `is_sized` says whether a client can find its end without chunks or a close.

    Raises BadMessageError.
    """

    __slots__ = ("_status_text", "body", "is_sized", "status")

    def __init__(self, head: bytes, request: Request) -> None:
        line = _STATUS_LINE.match(head)
        if line is None:
            raise BadMessageError("the status line is not HTTP/1.1 CODE REASON")
        minor, text, code = line.groups()
        self.is_http11 = minor == b"1"
        self._status_text = text if len(text) > 3 else text + b" "
        self.status = status = int(code)
        self._parse(head, HttpResponseParser, _HELD_IN_RESPONSES)
        self.is_sized = True
        self.body: Body
        if status == 101:
            if not (request.wants_tunnel and self._names_websocket()):
                raise BadMessageError("it switched to a protocol that the client did not ask for")
            self.body = Body()
        elif status < 200 or status == 204:
            self.body = SizedBody(0)
        elif status == 304 or request.method == b"HEAD":
            if b"content-length" in self.held:
                self._sized_body()  # the size of the body that a GET would have had
            self.body = SizedBody(0)
        elif b"content-length" in self.held:
            self.body = self._sized_body()
        else:
            self.is_sized = False
            self.body = ChunkedBody() if self.is_chunked else Body()

    def rebuilt(self, more_lines: bytes = b"") -> bytes:
        """Return the head to send to the client, with the fields `more_lines` added."""
        return b"HTTP/1.1 %b\r\n%b%b\r\n" % (self._status_text, b"".join(self.lines), more_lines)


def error_response(status: int, reason: str, *, has_body: bool = True) -> bytes:
    """Return a response of the proxy's own, in plain text, after which it closes the connection."""
    phrase = HTTPStatus(status).phrase.encode()
    body = b"loggos proxy: %b\n" % reason.encode(errors="replace")
    fields = b"Content-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\nContent-Length: %d\r\n" % len(body)
    return b"HTTP/1.1 %d %b\r\n%b%b\r\n%b" % (status, phrase, fields, CLOSE, body if has_body else b"")
