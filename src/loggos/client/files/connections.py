"""HTTP requests on pooled connections.

A request that was never sent raises RetriableError, and one whose response was lost raises OutcomeUnknown.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPResponse, HTTPSConnection
from typing import TYPE_CHECKING

from loggos.client.errors import OutcomeUnknown
from loggos.client.files.errors import RetriableError
from loggos.client.files.limits import BUFFERED_BYTES, CONNECT_TIMEOUT_S, IDLE_CONNECTIONS_MAX, IDLE_S, TCP_TIMEOUT_S
from loggos.client.idle_connections import IdleConnections
from loggos.security.basic_auth import format_basic
from loggos.security.profile_sockets import open_socket

if TYPE_CHECKING:  # The modules for a secured cluster are imported late, so that a client of an unsecured one starts faster.
    from loggos.security.profile import Profile


@dataclass(frozen=True, slots=True)
class RequestBody:
    """A request body that can be sent repeatedly: each call of `pieces` starts from the beginning."""

    size: int
    pieces: Callable[[], Iterable[bytes]]


class Response:
    """An HTTP response whose headers have arrived. Leaving its `with` block returns the connection to the pool, or closes it."""

    def __init__(self, origin: str, response: HTTPResponse, connection: HTTPConnection, pool: IdleConnections) -> None:
        self.origin = origin
        self.status = response.status
        self.headers = response.headers
        self._response = response
        self._connection = connection
        self._pool = pool

    def read(self, size: int | None = None) -> bytes:
        """Return up to `size` bytes, or all by default, and b"" at the end. Raises OutcomeUnknown if the body is cut off."""
        try:
            data = self._response.read(size)
        except (OSError, HTTPException) as error:
            raise _outcome_unknown(self.origin, error) from error
        if not data and self._response.length:
            raise OutcomeUnknown(f"{self.origin}: the response was cut off")
        return data

    def __enter__(self) -> Response:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        was_read = self._response.isclosed()
        self._response.close()  # Otherwise its finalizer does, which discards the exception of a signal's handler.
        if kind is None and self.status < 500 and was_read and not self._response.will_close:
            self._pool.put(self.origin, self._connection)
        else:
            self._connection.close()


class ConnectionPool:
    """A pool of idle HTTP connections for reuse, by origin ("http://host:port").

    With a `profile`, which holds a user's credentials for a secured cluster, every request carries those credentials. Every
    connection then uses TLS, whatever the origin's scheme, and the server must have a certificate from the profile's CA. So not
    even a redirect can send the secret elsewhere.
    """

    def __init__(self, profile: Profile | None = None) -> None:
        self._profile = profile
        self._context = profile.ssl_context() if profile else None
        self._authorization = format_basic(profile.user, profile.secret) if profile else ""
        self._idle = IdleConnections(IDLE_S, IDLE_CONNECTIONS_MAX)

    def exchange(self, origin: str, method: str, target: str, body: RequestBody | None, timeout_s: float) -> Response:
        """Send an HTTP request to `origin` ("http://host:port"), and return the response once its headers have arrived.

        `target` is the path and query. Raises RetriableError if the request was not sent, and OutcomeUnknown if the response was
        lost.
        """
        connection = self._idle.take(origin) or _connect(origin, min(timeout_s, CONNECT_TIMEOUT_S), self._profile, self._context)
        is_long = body is not None and body.size > BUFFERED_BYTES
        try:
            sock = connection.sock
            if sock.gettimeout() != timeout_s:
                sock.settimeout(timeout_s)
            if is_long:
                _set_user_timeout(sock, 0)
            connection.putrequest(method, target)
            if self._authorization:
                connection.putheader("Authorization", self._authorization)
            if method != "GET":
                connection.putheader("Content-Type", "application/octet-stream")
                connection.putheader("Content-Length", str(body.size if body else 0))
            was_sent_completely = _send(origin, connection, body)
            try:
                response = connection.getresponse()
                if is_long and not response.will_close:
                    _set_user_timeout(sock, TCP_TIMEOUT_S)
            except (OSError, HTTPException) as error:
                raise _outcome_unknown(origin, error) from error
        except BaseException:
            connection.close()
            raise
        response.will_close |= not was_sent_completely
        return Response(origin, response, connection, self._idle)


def _connect(origin: str, timeout_s: float, profile: Profile | None, cluster_context: ssl.SSLContext | None) -> HTTPConnection:
    scheme, _, address = origin.partition("://")
    is_public_tls = scheme == "https" and cluster_context is None
    connection = (HTTPSConnection if is_public_tls else HTTPConnection)(address, timeout=timeout_s)
    try:
        if profile is None or cluster_context is None:
            connection.connect()
        else:
            from loggos.security.tls_contexts import CLUSTER_SERVER_NAME

            connection.sock = open_socket(profile, (connection.host, connection.port), timeout_s)
            connection.sock = cluster_context.wrap_socket(connection.sock, server_hostname=CLUSTER_SERVER_NAME)
        _enable_keepalive(connection.sock)
    except OSError as error:
        connection.close()
        raise RetriableError(f"{origin}: {describe_failure(error, is_secured=cluster_context is not None)}") from error
    return connection


def describe_failure(error: OSError, *, is_secured: bool) -> str:
    """Return a message that explains the connection `error`. With `is_secured`, it also says how to fix a TLS failure."""
    if not is_secured:
        return str(error.strerror or error)
    from loggos.client.transport import describe_connect_error

    return describe_connect_error(error)


def _enable_keepalive(sock: socket.socket) -> None:
    """Enable TCP keepalive on a socket, which distinguishes a dead host from a server process that is merely slow."""
    if sock.family == socket.AF_UNIX:  # it leads to `ssh`, which checks its own server
        return
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    half_s = TCP_TIMEOUT_S // 2
    for name, value in {"TCP_KEEPIDLE": half_s, "TCP_KEEPINTVL": 1, "TCP_KEEPCNT": half_s}.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    _set_user_timeout(sock, TCP_TIMEOUT_S)


def _set_user_timeout(sock: socket.socket, timeout_s: int) -> None:
    """Set how long sent data may stay unconfirmed.

    A long request body needs 0, for no limit, because the timeout also expires when the server is alive but not reading the body.
    See tcp(7).
    """
    if sock.family != socket.AF_UNIX and hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000 * timeout_s)


def _send(origin: str, connection: HTTPConnection, body: RequestBody | None) -> bool:
    """Send an HTTP request's headers and body. Return False if the server closed the connection before all was sent.

    In that case the server may have sent an error response.

    An exception from the body's source propagates unchanged.
    """
    try:
        connection.endheaders()
    except OSError as error:
        raise RetriableError(f"{origin}: {error.strerror or error}") from error
    for piece in body.pieces() if body else ():
        try:
            connection.send(piece)
        except (ConnectionError, ssl.SSLEOFError):
            return False
        except OSError as error:
            raise _outcome_unknown(origin, error) from error
    return True


def _outcome_unknown(origin: str, error: Exception) -> OutcomeUnknown:
    return OutcomeUnknown(f"{origin}: {error!r}")
