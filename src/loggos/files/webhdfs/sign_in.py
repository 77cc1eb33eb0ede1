"""Authenticates the WebHDFS requests of a secured node, by HTTP Basic or by a delegation token.

Every request carries credentials. They are verified and logged once per connection, and after that only compared. A request
without any is anonymous until security is enforced, and is then rejected. Bad credentials never make a request anonymous.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from loggos.base.errors import NotReadyError
from loggos.files.context import WEBHDFS, FilesContext
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.limits import SIGN_IN_REUSE_MS
from loggos.files.sessions import NEVER_MS, Session, Sessions
from loggos.files.webhdfs import tokens
from loggos.files.webhdfs.call import WebHdfsCall
from loggos.security.access import Client, SignInError, client_of
from loggos.security.basic_auth import parse_basic
from loggos.security.delegation_tokens import parse_token
from loggos.security.grants import Principal

_HOW_TO_SIGN_IN: Final = "send a user's name and secret by HTTP Basic, or a token as `delegation`"


class _Attempt(NamedTuple):
    """A request's credentials: the user that they claim, how to verify them, the error if that fails, and when they expire."""

    user: str
    verify: Callable[[], Principal | None]
    error: FilesError
    expires_ms: int = NEVER_MS


class WebHdfsSessions(Sessions):
    """Authenticates WebHDFS requests, and caches the result for each HTTP connection."""

    def __init__(self, context: FilesContext) -> None:
        super().__init__(context.access)
        self._clock = context.env.clock
        self._needs_tls = bool(context.config.security.secrets)  # A simulated node has no TLS.

    async def authenticate(self, call: WebHdfsCall) -> Session:
        """Check the credentials of a WebHDFS request, and return its user and rights, which are cached per connection.

        Raises FilesError if they are missing although required, or wrong; in the second case after a delay, to slow down
        guessing.
        """
        connection = call.request.connection
        token = call.text("delegation")
        header = call.request.headers.get("authorization", "")
        if token:
            credentials = f"token {token}".encode()
        elif header:
            credentials = f"header {header}".encode()
        else:
            credentials = b""
        if not credentials and self._access.is_enforced:
            raise FilesError(ErrorKind.AUTHENTICATION, f"Authentication required: {_HOW_TO_SIGN_IN}")
        session = self.find(connection, credentials)
        if session is not None and self._clock.wall_ms() < session.valid_until_ms:
            return session
        client = client_of(WEBHDFS, connection.transport)
        if not credentials:
            return self.begin(connection, client, self._access.anonymous, b"")
        if self._needs_tls and not client.is_encrypted:
            advice = "use https:// or swebhdfs://, and replace the exposed secret with `loggos user rotate`"
            raise FilesError(ErrorKind.SECURITY, f"Credentials are accepted only over TLS: {advice}")
        attempt = self._token_attempt(token, client) if token else self._basic_attempt(header, client)
        principal = attempt.verify() if session is not None else None  # This connection's sign-in was already logged.
        try:
            principal = principal or await self._access.sign_in_with(attempt.verify, attempt.user, client)
        except SignInError:
            raise FilesError(attempt.error.kind, attempt.error.reason) from None  # a copy, since this frame refers to it
        except NotReadyError as error:
            raise FilesError(ErrorKind.RETRY, f"Cannot sign in: {error}") from None
        valid_until_ms = min(self._clock.wall_ms() + SIGN_IN_REUSE_MS, attempt.expires_ms)
        return self.begin(connection, client, principal, credentials, valid_until_ms)

    def _basic_attempt(self, header: str, client: Client) -> _Attempt:
        if (parsed := parse_basic(header)) is None:
            raise FilesError(ErrorKind.AUTHENTICATION, f"The Authorization header has no Basic credentials: {_HOW_TO_SIGN_IN}")
        reason = "The user name or the secret is wrong: check the profile, or ask for `loggos user rotate`"
        return _Attempt(parsed[0], partial(self._access.verify, *parsed, client), FilesError(ErrorKind.AUTHENTICATION, reason))

    def _token_attempt(self, text: str, client: Client) -> _Attempt:
        token = parse_token(text)
        error = tokens.invalid_token(token, self._clock.wall_ms())
        if token is None:
            return _Attempt("", lambda: None, error)
        verify = lambda: tokens.verify(self._access, token, client.host, self._clock.wall_ms())
        return _Attempt(token.user, verify, error, token.expires_ms)
