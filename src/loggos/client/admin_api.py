"""A blocking client of the admin API, which nodes serve on their console ports."""

from __future__ import annotations

import http.client
import socket
import ssl
from collections.abc import Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

import msgspec

from loggos.base.addresses import split_address
from loggos.base.errors import ConfigError, LoggosError
from loggos.client.errors import ConnectError, OutcomeUnknown
from loggos.security.basic_auth import format_basic
from loggos.security.tls_errors import NEEDS_PROFILE, describe_tls_failure

if TYPE_CHECKING:  # What only a secured cluster needs is imported late, so that other commands start faster.
    from loggos.security.profile import Profile
    from loggos.security.secrets_directory import SecretsDirectory

CONNECT_TIMEOUT_S: Final = 5.0
CALL_TIMEOUT_S: Final = 30.0
NOT_READY: Final = 503  # the node did nothing, so another one can be asked
OUTCOME_UNKNOWN: Final = 504


class AdminError(LoggosError):
    """The cluster rejected a call of the admin API. `status` is the HTTP status, such as 401 for a wrong secret."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class AdminClient:
    """An HTTP client of the cluster's admin API. It tries the addresses `consoles` ("host:port") until one serves the call.

    It uses TLS and the credentials in `profile`, or plain HTTP if there is no profile.
    """

    def __init__(self, consoles: Sequence[str], profile: Profile | None = None) -> None:
        self.consoles = tuple(consoles)
        self.profile = profile
        self._last_served = ""  # asked first, so that a machine that is down delays only one call
        self._context = profile.ssl_context() if profile is not None else None

    def at(self, consoles: Sequence[str]) -> AdminClient:
        """Return a client with the same profile for other console addresses."""
        return AdminClient(consoles, self.profile)

    def call(self, route: str, /, *, timeout_s: float = CALL_TIMEOUT_S, **arguments: object) -> Any:
        """Call the admin API endpoint `route`, and return its decoded JSON, or `bytes` for a binary response.

        Raises AdminError if the call is rejected, ConnectError if no node can serve it, and OutcomeUnknown if the connection is
        lost after the call was sent.
        """
        reasons: dict[str, str] = {}
        unreachable = 0
        credentials = format_basic(self.profile.user, self.profile.secret) if self.profile is not None else ""
        for address in sorted(self.consoles, key=lambda each: each != self._last_served):
            try:
                connection = open_connection(address, self._context)
            except OSError as error:
                reasons[address] = describe_connect_error(error)
                unreachable += not isinstance(error, ssl.SSLError)
                continue
            with closing(connection):
                status, result = post(connection, route, msgspec.json.encode(arguments), credentials, timeout_s)
            if status == NOT_READY:
                reasons[address] = result
            elif status == OUTCOME_UNKNOWN:
                raise OutcomeUnknown(result)
            elif status != http.client.OK:
                raise AdminError(result, status)
            else:
                self._last_served = address
                return result
        hint = ". Start a node, or name one that runs with --console" if unreachable == len(reasons) else ""
        raise ConnectError(f"cannot use the admin API at {describe_failures(reasons) or 'any address'}{hint}")


def open_connection(address: str, context: ssl.SSLContext | None) -> http.client.HTTPConnection:
    """Connect to an API of a node, with TLS if there is a `context`. Raises OSError."""
    try:
        host, port = split_address(address)
    except ValueError:
        raise ConfigError(f"the console address {address!r} is not host:port: write for example 127.0.0.1:8080") from None
    connection = http.client.HTTPConnection(host, port)
    connection.sock = socket.create_connection((host, port), CONNECT_TIMEOUT_S)
    connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if context is not None:
        from loggos.security.tls_contexts import CLUSTER_SERVER_NAME

        connection.sock = context.wrap_socket(connection.sock, server_hostname=CLUSTER_SERVER_NAME)
    return connection


def post(connection: http.client.HTTPConnection, route: str, body: bytes, credentials: str, timeout_s: float) -> tuple[int, Any]:
    """POST `body` to the API endpoint `route`, with `credentials` as the Authorization header unless they are empty.

    Return the HTTP status, together with the decoded result or the server's error message. Raises OutcomeUnknown.
    """
    return exchange(connection, f"/api/v1/{route}", body, {"Authorization": credentials} if credentials else {}, timeout_s)


def exchange(
    connection: http.client.HTTPConnection, path: str, body: bytes | None, headers: dict[str, str], timeout_s: float
) -> tuple[int, Any]:
    """POST the JSON `body` to `path`, or GET `path` if there is no body. This returns and raises the same as `post`."""
    route = path.removeprefix("/api/v1/")
    try:
        connection.sock.settimeout(timeout_s)
        connection.request("GET" if body is None else "POST", path, body, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        data = response.read()
    except (OSError, http.client.HTTPException) as error:
        raise OutcomeUnknown(f"{connection.host}:{connection.port} did not respond to {route}: {error}") from None
    if data.startswith(b"This port requires TLS") and response.status == http.client.BAD_REQUEST:
        return http.client.UNAUTHORIZED, f"cannot connect to {connection.host}:{connection.port}: {NEEDS_PROFILE}"
    is_json = response.getheader("content-type") == "application/json"
    if response.status == http.client.OK:
        return response.status, msgspec.json.decode(data) if is_json else data
    text = data[:300].decode(errors="replace").strip()
    return response.status, msgspec.json.decode(data).get("error", text) if is_json else text


def describe_failures(reasons: dict[str, str]) -> str:
    """Return the failures at several addresses as one line, in which each reason appears once."""
    addresses: dict[str, list[str]] = {}
    for address, reason in reasons.items():
        addresses.setdefault(reason, []).append(address)
    return "; ".join(f"{','.join(each)}: {reason}" for reason, each in addresses.items())


def node_profile(secrets: SecretsDirectory, cluster: Sequence[str], consoles: Sequence[str]) -> Profile:
    """Return client credentials for the built-in administrator, whose secret is derived from a node's `secrets` directory.

    With them, an operator who can read that directory can create the cluster's first user.
    """
    from loggos.security.access import NODE_SECRET_PURPOSE
    from loggos.security.profile import Profile
    from loggos.security.state_machine import NODE_USER

    secret = secrets.keys(NODE_SECRET_PURPOSE)[0].hex()
    return Profile(tuple(cluster), tuple(consoles), NODE_USER, secret, secrets.ca_bundle())


def describe_connect_error(error: OSError) -> str:
    """Return why a connection to a node failed, and for a TLS failure what to do."""
    return describe_tls_failure(error) if isinstance(error, ssl.SSLError) else str(error.strerror or error).lower()
