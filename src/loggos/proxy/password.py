"""Lets the reverse proxy admit only the visitors who know a service's shared password, by HTTP's Basic scheme (RFC 7617).

The user's name is ignored. A *listing* describes a service's routes and settings to the proxy, and has only a digest of the
password.

The correct password is answered with a cookie, so that the application's pages can use the Authorization header themselves.
"""

from __future__ import annotations

import binascii
import hmac
import re
from base64 import b64decode
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from loggos.protocols.site_password import NOBODY, password_digest
from loggos.proxy.rollout import cookies_of

if TYPE_CHECKING:
    from loggos.protocols.service_watch import ServiceListing
    from loggos.proxy.heads import Request, Response

NO_INDEX: Final = b"X-Robots-Tag: noindex\r\n"
CHALLENGE: Final = b'WWW-Authenticate: Basic realm="site", charset="UTF-8"\r\n' + NO_INDEX
PRIVATE: Final = b"Cache-Control: private\r\n"
# With these fields, a CDN or nginx would store a response whatever Cache-Control says.
_FOR_SHARED_CACHES: Final = re.compile(rb"(?i)(surrogate-control|[\w-]+-cache-control|x-accel-expires):")
# The directives of Cache-Control that concern shared caches, and are replaced with a plain "private".
_SHARED_DIRECTIVES: Final = (b"public", b"private", b"s-maxage")
_COOKIE: Final = b"loggos-password"
_COOKIE_VALUE: Final = re.compile(rb"[ ;]%b=([0-9a-f]{64})\b" % _COOKIE)
_BASIC: Final = re.compile(rb"(?i)authorization: *basic +(\S+)\s*")


def with_locked_routes(listings: Sequence[ServiceListing]) -> list[ServiceListing]:
    """Return the listings with each protected service's `locked_routes` as its `routes`.

    Such routes are listed separately, because a proxy of an earlier release ignores passwords and would serve them to anyone.
    """
    return [replace(each, routes=each.locked_routes) if each.locked_routes else each for each in listings]


class Password:
    """Checks requests against one service's password. `digest` is the password's digest, or NOBODY to reject every request."""

    def __init__(self, application: str, digest: str) -> None:
        self._application = application
        self._digest = digest
        # The cookie's value. It derives from the digest, so all proxies agree on it, and changing the password invalidates it.
        self._token = hmac.new(digest.encode(), _COOKIE, "sha256").hexdigest().encode()

    def admits(self, request: Request) -> bool:
        """Return whether a request has the password or the cookie. A field with the password is removed from the request."""
        if self._digest == NOBODY:
            return False
        lines = request.fields.lines
        field = next((line for line in lines if self._is_password(line)), None)
        if field is not None:
            lines.remove(field)
        return field is not None or self._has_cookie(request)

    def mark(self, request: Request, response: Response, is_https: bool) -> None:
        """Keep an admitted request's response out of shared caches, and add the cookie if the visitor lacks it."""
        lines = response.fields.lines
        _make_private(lines)
        if not self._has_cookie(request):
            secure = b"; Secure" if is_https else b""
            lines.append(b"Set-Cookie: %b=%b; Path=/; HttpOnly; SameSite=Lax%b\r\n" % (_COOKIE, self._token, secure))

    def _is_password(self, line: bytes) -> bool:
        """Return whether a header line is an Authorization field with the correct password."""
        found = _BASIC.fullmatch(line)
        if found is None:
            return False
        try:
            password = b64decode(found[1], validate=True).partition(b":")[2]
        except binascii.Error:
            return False
        return hmac.compare_digest(password_digest(self._application, password), self._digest)

    def _has_cookie(self, request: Request) -> bool:
        return any(hmac.compare_digest(value, self._token) for value in _COOKIE_VALUE.findall(cookies_of(request)))


def _make_private(lines: list[bytes]) -> None:
    """Change the fields of a response so that only the visitor's own cache may store it (RFC 9111, section 5.2.2.7)."""
    controls = [line for line in lines if line.lower().startswith(b"cache-control:")]
    directives = [each.strip() for line in controls for each in line.partition(b":")[2].split(b",")]
    kept = [each for each in directives if each and not each.lower().startswith(_SHARED_DIRECTIVES)]
    lines[:] = [line for line in lines if line not in controls and not _FOR_SHARED_CACHES.match(line)]
    lines.append(b"Cache-Control: %b\r\n" % b", ".join([b"private", *kept]))
