"""Parses the heads of requests and responses, and builds the ones that the proxy sends in their place, without I/O.

A request must also pass httptools (llhttp, in strict mode). That is given one head at a time and never a body, so that it cannot
run ahead into a pipelined request. Fields that concern only one connection are dropped (RFC 9110, section 7.6.1), and the fields
that route or frame a message are written from their parsed values.
"""

from __future__ import annotations

import re
from functools import lru_cache
from http import HTTPStatus
from itertools import product
from typing import Final

from httptools import HttpParserError, HttpParserUpgrade, HttpRequestParser, HttpResponseParser

from loggos.balance.middleware.header import HEADER
from loggos.protocols.service_watch import PROBE_FIELD
from loggos.proxy.bodies import BadMessageError, Body, ChunkedBody, SizedBody
from loggos.proxy.entity_tags import MARK, restore_tags
from loggos.proxy.request_marks import ID, START, choose_id
from loggos.proxy.settings import FIELDS_MAX, HEAD_BYTES_MAX

LOAD_FIELD: Final = HEADER.encode()
PROBE: Final = PROBE_FIELD.encode()
CHUNKED: Final = b"Transfer-Encoding: chunked\r\n"
CLOSE: Final = b"Connection: close\r\n"
KEEP_ALIVE: Final = b"Connection: keep-alive\r\n"
UPGRADE: Final = b"Connection: upgrade\r\nUpgrade: websocket\r\n"

_IDEMPOTENT: Final = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))  # RFC 9110, section 9.2.2
_STANDARD_METHODS: Final = _IDEMPOTENT | {b"POST", b"PATCH", b"CONNECT"}
_METHOD: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]{1,64}")  # a token (RFC 9110, section 9.1)
_NAME: Final = re.compile(rb"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_VALUE_BYTES: Final = bytes((ord("\t"), *range(0x20, 0x7F), *range(0x80, 0x100)))  # RFC 9110, section 5.5
_HOP_BY_HOP: Final = (b"connection", b"keep-alive", b"proxy-connection", b"te", b"trailer", b"transfer-encoding", b"upgrade")
_FORWARDED: Final = (
    *(b"x-forwarded-" + name for name in b"for host port prefix proto protocol scheme server ssl".split()),
    b"x-real-ip",
    b"forwarded",
)
_WSGI_VARIABLES: Final = (b"script-name", b"path-info")  # gunicorn takes them from a proxy that it trusts
_HELD_IN_RESPONSES: Final = frozenset((*_HOP_BY_HOP, b"content-length", LOAD_FIELD))
_HELD_IN_REQUESTS: Final = frozenset(
    # WSGI servers may read "_" as "-", and CGI turns the field Proxy into the variable HTTP_PROXY.
    name.replace(b"-", b"%c") % separators
    for name in (*_HOP_BY_HOP, *_FORWARDED, *_WSGI_VARIABLES, b"content-length", b"host", b"proxy", PROBE, ID, START)
    for separators in product(b"-_", repeat=name.count(b"-"))
)
_AUTHORITY: Final = re.compile(rb"(\[[0-9A-Fa-f:.]+\]|[0-9A-Za-z._~%-]*)(?::[0-9]*)?")
_ABSOLUTE_TARGET: Final = re.compile(rb"https?://([^/?]+)/?(.*)", re.IGNORECASE)
_STATUS_LINE: Final = re.compile(rb"HTTP/1\.([01]) ([1-9][0-9][0-9])(?: ([\t\x20-\x7e\x80-\xff]*))?")
_LIVE: Final = re.compile(rb"content-type: *text/event-stream|x-accel-buffering: *no\s", re.IGNORECASE)
_CONTENT_LENGTH: Final = b"Content-Length: %d\r\n"
_FORWARDING: Final = b"X-Forwarded-For: %b\r\nX-Forwarded-Host: %b\r\nX-Forwarded-Proto: %b\r\n"
_REQUEST: Final = b"%b %b HTTP/1.1\r\nHost: %b\r\n%b%bVia: %b loggos\r\n%b\r\n"
_SLASH: Final = ord("/")
SIZE_DIGITS_MAX: Final = 18  # so that a size fits into the 64 bits of any replica
_CHECKED_EARLY_BYTES: Final = 1 << 10  # of an incomplete head, which is checked again whenever it grows
_LINE_BYTES: Final = 48  # the memory of a field's line beyond its text
_CACHED_MAX: Final = 64  # parsed host names and status lines, of which a site has few
_KEPT_LINES_MAX: Final = 1024
_KEPT_LINE_BYTES_MAX: Final = 200  # so that the parsed lines take at most 1 MiB

Parser = type[HttpRequestParser | HttpResponseParser]


def find_head_end(data: bytes) -> int:
    """Return the length of the head at the start of `data`, or 0 if it is incomplete. Raises BadMessageError if it is huge."""
    end = data.find(b"\r\n\r\n", 0, HEAD_BYTES_MAX)
    if end >= 0:
        return end + 4
    if len(data) >= HEAD_BYTES_MAX:
        raise BadMessageError(f"the head is longer than {HEAD_BYTES_MAX} bytes")
    return 0


def check_start(data: bytes, parser: Parser) -> None:
    """Raise BadMessageError if an incomplete head is already invalid, so that garbage is not left waiting for a timeout."""
    try:
        parser(None).feed_data(data[:_CHECKED_EARLY_BYTES])
    except (HttpParserError, HttpParserUpgrade) as error:
        raise BadMessageError(f"the head is not HTTP/1.1 ({error})") from None


def check_request_start(data: bytes) -> None:
    """Like `check_start`, for a request with any method."""
    check_start(_with_standard_method(data), HttpRequestParser)


def _with_standard_method(head: bytes) -> bytes:
    """Return a head with GET in place of an extension method, since httptools accepts only those that it knows.

    A standard method in other letter case is left to be refused, because servers disagree about its meaning.
    """
    found = _METHOD.match(head)
    return b"GET" + head[found.end() :] if found and found[0].upper() not in _STANDARD_METHODS else head


_parsed_lines: dict[bytes, tuple[bytes, bytes, bytes]] = {}


def _parse_line(line: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the lower-case name and the value of a field, and the line to forward. Raises BadMessageError.

    Most lines of a site's messages recur, so the result is kept in `_parsed_lines`.
    """
    name, colon, value = line.partition(b":")
    if not (colon and _NAME.fullmatch(name)) or value.translate(None, delete=_VALUE_BYTES):
        raise BadMessageError("the head is not HTTP/1.1 (a field is not NAME: VALUE, or has a control character)")
    parsed = name.lower(), value.strip(), b"%b: %b\r\n" % (name, value.lstrip())
    if len(line) <= _KEPT_LINE_BYTES_MAX:
        if len(_parsed_lines) >= _KEPT_LINES_MAX:
            _parsed_lines.clear()
        _parsed_lines[line] = parsed
    return parsed


class Fields:
    """The fields of a request or a response. Raises BadMessageError.

    `lines` are those that are forwarded. `held` has the others by lower-case name, and joins repeated ones with commas.
    `size_bytes` is the Content-Length, or None.
    """

    __slots__ = ("head_bytes", "held", "is_chunked", "keeps_alive", "lines", "names_websocket", "size_bytes")

    def __init__(self, head: bytes, held_names: frozenset[bytes], is_http11: bool) -> None:
        received = head.split(b"\r\n")[1:-2]
        if len(received) > FIELDS_MAX:
            raise BadMessageError(f"the head has more than {FIELDS_MAX} fields")
        lines: list[bytes] = []
        held: dict[bytes, bytes] = {}
        for line in received:
            name, value, forwarded = _parsed_lines.get(line) or _parse_line(line)
            if name not in held_names:
                lines.append(forwarded)
            elif name in held:
                held[name] += b"," + value
            else:
                held[name] = value
        self.head_bytes = len(head)
        self.lines = lines
        self.held = held
        self.keeps_alive = is_http11
        self.names_websocket = False
        if b"connection" in held:
            connection = held[b"connection"].lower()
            if connection == b"keep-alive":  # as in most messages
                self.keeps_alive = True
            else:
                self._apply_options(connection)
        self.size_bytes: int | None = None
        if b"content-length" in held:
            digits = held[b"content-length"]
            if not digits.isdigit() or len(digits) > SIZE_DIGITS_MAX:
                raise BadMessageError("Content-Length is not one number")
            self.size_bytes = int(digits)
        self.is_chunked = b"transfer-encoding" in held
        if self.is_chunked:
            is_ambiguous = not is_http11 or self.size_bytes is not None  # RFC 9112, section 6.1
            if is_ambiguous or held[b"transfer-encoding"].lower() != b"chunked":
                raise BadMessageError("Transfer-Encoding must be just chunked, in HTTP/1.1, and without Content-Length")

    def held_bytes(self) -> int:
        """Return about how much memory the fields take."""
        return self.head_bytes + _LINE_BYTES * len(self.lines)

    def discard(self) -> None:
        """Free the fields of a message that has been forwarded, and whose exchange may last for hours."""
        self.lines.clear()
        self.held.clear()
        self.head_bytes = 0

    def _apply_options(self, connection: bytes) -> None:
        options = {option.strip() for option in connection.split(b",")}
        self.keeps_alive = b"close" not in options and (self.keeps_alive or b"keep-alive" in options)
        self.names_websocket = b"upgrade" in options and self.held.get(b"upgrade", b"").lower() == b"websocket"
        self.lines = [line for line in self.lines if line[: line.index(b":")].lower() not in options]


class Request:
    """A request's head. `host` is its host name in lower case, and `body` is None if it has none. Raises BadMessageError.

    `version` is the client's, such as b"1.1". `is_http11` also holds for HTTP/2. `tag_codings` is the result of `restore_tags`.
    `waited_s` is the time from its arrival until it was routed.
    """

    __slots__ = (
        "authority", "body", "fields", "host", "id", "is_http11", "keeps_alive", "method", "tag_codings", "target", "version",
        "waited_s", "wants_tunnel",
    )  # fmt: skip

    def __init__(self, head: bytes) -> None:
        words = head.partition(b"\r\n")[0].split(b" ")
        if len(words) != 3 or not words[1] or words[2] not in (b"HTTP/1.1", b"HTTP/1.0"):
            raise BadMessageError("the request line is not METHOD TARGET HTTP/1.1")
        self.method, self.target, version = words
        self.is_http11 = is_http11 = version == b"HTTP/1.1"
        self.version = b"1.1" if is_http11 else b"1.0"
        if self.method not in _STANDARD_METHODS:
            head = _with_standard_method(head)
        try:
            HttpRequestParser(None).feed_data(head)
        except HttpParserUpgrade:
            pass
        except HttpParserError as error:
            raise BadMessageError(f"the head is not HTTP/1.1 ({error})") from None
        self.fields = fields = Fields(head, _HELD_IN_REQUESTS, is_http11)
        self.tag_codings = restore_tags(fields.lines) if head.find(MARK) > 0 else None
        self.keeps_alive = fields.keeps_alive
        self.id = choose_id(fields.held)
        self.waited_s = 0.0
        self.authority = fields.held.get(b"host", b"")
        if not self.authority and is_http11 and b"host" not in fields.held:
            raise BadMessageError("the request has no Host field")
        if self.target[0] != _SLASH or self.method == b"CONNECT":
            self._resolve_target()
        self.host = _host_name(self.authority)
        self.body: Body | None = None
        if fields.is_chunked:
            fields.lines.append(CHUNKED)
            self.body = ChunkedBody()
        elif fields.size_bytes is not None:
            fields.lines.append(_CONTENT_LENGTH % fields.size_bytes)
            self.body = SizedBody(fields.size_bytes) if fields.size_bytes else None
        self.wants_tunnel = fields.names_websocket and self.method == b"GET" and self.is_http11 and self.body is None
        if self.wants_tunnel:
            fields.lines.append(UPGRADE)

    def _resolve_target(self) -> None:
        """Handle a target that is no path. The host in an absolute one replaces the Host field (RFC 9112, section 3.2.2)."""
        if self.method == b"CONNECT":
            raise BadMessageError("this is a reverse proxy, which does not support CONNECT", 501)
        if absolute := _ABSOLUTE_TARGET.fullmatch(self.target):
            self.authority = absolute[1]
            self.target = b"/" + absolute[2]
        elif (self.method, self.target) != (b"OPTIONS", b"*"):
            raise BadMessageError("the request's target is neither a path nor an HTTP URL")

    @property
    def is_idempotent(self) -> bool:
        """Whether the request may be repeated after a replica has received it."""
        return self.method in _IDEMPOTENT

    @property
    def is_event_source(self) -> bool:
        """Whether the client is a browser's EventSource, which discards an incomplete event and connects again."""
        return self.method == b"GET" and b"accept: text/event-stream\r\n" in map(bytes.lower, self.fields.lines)

    def take_expectation(self) -> bool:
        """Remove "Expect: 100-continue", and return whether the client waits for that response (RFC 9110, section 10.1.1)."""
        lines = self.fields.lines
        self.fields.lines = [line for line in lines if line.lower().rstrip() != b"expect: 100-continue"]
        return self.is_http11 and len(self.fields.lines) < len(lines)

    def set_size(self, size_bytes: int) -> None:
        """Give a chunked body that has been decoded its Content-Length (RFC 9112, section 7.1.3)."""
        fields = self.fields
        if fields.is_chunked:
            fields.is_chunked = False
            fields.lines[fields.lines.index(CHUNKED)] = _CONTENT_LENGTH % size_bytes

    def rebuilt(self, peer: bytes, scheme: bytes, forwarding: bytes = b"", more_lines: bytes = b"") -> bytes:
        """Return the head for a replica. Without the `forwarding` fields of a balancer, the client is at the address `peer`."""
        forwarding = forwarding or _FORWARDING % (peer, self.authority, scheme)
        lines = b"".join(self.fields.lines)
        return _REQUEST % (self.method, self.target, self.authority, lines, more_lines, self.version, forwarding)


class Response:
    """The head of a response to `request`. `is_sized` says whether a client can find its end without chunks or a close.

    Raises BadMessageError.
    """

    __slots__ = ("_status_line", "body", "fields", "is_sized", "status")

    def __init__(self, head: bytes, request: Request) -> None:
        is_http11, status, self._status_line = _parse_status_line(head.partition(b"\r\n")[0])
        self.status = status
        self.fields = fields = Fields(head, _HELD_IN_RESPONSES, is_http11)
        self.is_sized = True
        self.body: Body
        if status == 101:
            if not (request.wants_tunnel and fields.names_websocket):
                raise BadMessageError("it switched to a protocol that the client did not ask for")
            self.body = Body()
            return
        if status < 200 or status == 204:
            self.body = SizedBody(0)
            return
        if fields.size_bytes is not None:
            fields.lines.append(_CONTENT_LENGTH % fields.size_bytes)
        if status == 304 or request.method == b"HEAD":  # Content-Length is that of the body that a GET would have had
            self.body = SizedBody(0)
        elif fields.size_bytes is not None:
            self.body = SizedBody(fields.size_bytes)
        else:
            self.is_sized = False
            self.body = ChunkedBody() if fields.is_chunked else Body()

    @property
    def is_live(self) -> bool:
        """Whether the replica wants to send no faster than the client reads: an event stream, or as nginx's field asks."""
        return any(map(_LIVE.match, self.fields.lines))

    def rebuilt(self, more_lines: bytes = b"") -> bytes:
        """Return the head to send to the client, with the fields `more_lines` added."""
        return self._status_line + b"".join(self.fields.lines) + more_lines + b"\r\n"


@lru_cache(_CACHED_MAX)
def _host_name(authority: bytes) -> bytes:
    """Return the host of "host[:port]" in lower case. Raises BadMessageError."""
    found = _AUTHORITY.fullmatch(authority)
    if found is None:
        raise BadMessageError("the request's host is invalid, or is given twice")
    return found[1].lower()


@lru_cache(_CACHED_MAX)
def _parse_status_line(line: bytes) -> tuple[bool, int, bytes]:
    """Return whether a response is HTTP/1.1, its status, and the line for the client. Raises BadMessageError."""
    found = _STATUS_LINE.fullmatch(line)
    if found is None:
        raise BadMessageError("the status line is not HTTP/1.1 CODE REASON")
    minor, code, reason = found.groups(b"")
    return minor == b"1", int(code), b"HTTP/1.1 %b %b\r\n" % (code, reason)


def error_response(status: int, reason: str, more_lines: bytes = b"", *, has_body: bool = True) -> bytes:
    """Return a response of the proxy's own, in plain text, after which it closes the connection."""
    phrase = HTTPStatus(status).phrase.encode()
    body = b"loggos proxy: %b\n" % reason.encode(errors="replace")
    fields = b"Content-Type: text/plain; charset=utf-8\r\nX-Content-Type-Options: nosniff\r\nContent-Length: %d\r\n" % len(body)
    return b"HTTP/1.1 %d %b\r\n%b%b\r\n%b" % (status, phrase, fields + more_lines, CLOSE, body if has_body else b"")
