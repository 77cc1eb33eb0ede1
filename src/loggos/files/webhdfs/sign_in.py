"""Authenticates the WebHDFS requests of a secured node, by HTTP Basic or by a delegation token.

Every request carries credentials. They are verified and logged once per connection, and after that only compared. A request
without any is anonymous until security is enforced, and is then rejected. Bad credentials never make a request anonymous.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from loggos.base.errors import NotReadyError
from loggos.files.commands import GRANT_HOLDERS, Caller
from loggos.files.context import WEBHDFS, FilesContext
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpConnection
from loggos.files.limits import SIGN_IN_REUSE_MS
from loggos.files.namespace.inodes import SUPERGROUP
from loggos.files.path_grants import PathGrants
from loggos.files.webhdfs import tokens
from loggos.files.webhdfs.call import Session, WebHdfsCall
from loggos.security.access import Client, SignInError, client_of
from loggos.security.basic_auth import parse_basic
from loggos.security.delegation_tokens import parse_token
from loggos.security.grants import Principal, ResourceType

_HOW_TO_SIGN_IN: Final = "send a user's name and secret by HTTP Basic, or a token as `delegation`"
_NEVER_MS: Final = 1 << 63


class _Attempt(NamedTuple):
    """A request's credentials: the user that they claim, how to verify them, the error if that fails, and when they expire."""

    user: str
    verify: Callable[[], Principal | None]
    error: FilesError
    expires_ms: int = _NEVER_MS


class Sessions:
    """Authenticates WebHDFS requests, and caches the result for each HTTP connection.

    It closes a connection when its user loses a right on files or locks, which ends a transfer in progress (safety rule 37).
    """

    def __init__(self, context: FilesContext) -> None:
        self._access = context.access
        self._clock = context.env.clock
        self._needs_tls = bool(context.config.security.secrets)  # A simulated node has no TLS.
        self._sessions: dict[HttpConnection, Session] = {}

    async def authenticate(self, call: WebHdfsCall) -> Session:
        """Check the credentials of a WebHDFS request, and return its user and rights, which are cached per connection.

        Raises FilesError if they are missing although required, or wrong; in the second case after a delay, to slow down
        guessing.
        """
        connection = call.request.connection
        token = call.text("delegation")
        header = call.request.headers.get("authorization", "")
        credentials = (f"token {token}" if token else f"header {header}" if header else "").encode()
        if not credentials and self._access.is_enforced:
            raise FilesError(ErrorKind.AUTHENTICATION, f"Authentication required: {_HOW_TO_SIGN_IN}")
        session = self._sessions.get(connection)
        if session is not None and not hmac.compare_digest(session.credentials, credentials):
            session = None
        if session is not None and self._clock.wall_ms() < session.valid_until_ms:
            return session
        client = client_of(WEBHDFS, connection.transport)
        if not credentials:
            return self._begin(connection, Session(client, self._access.anonymous, None, None, b"", _NEVER_MS))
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
        groups = (*principal.roles, SUPERGROUP if principal.is_admin else GRANT_HOLDERS)
        caller = Caller(principal.name, groups, principal.is_admin, -principal.task, address=client.host)
        grants = None if principal.is_unrestricted else PathGrants(principal)
        valid_until_ms = min(self._clock.wall_ms() + SIGN_IN_REUSE_MS, attempt.expires_ms)
        return self._begin(connection, Session(client, principal, caller, grants, credentials, valid_until_ms))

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

    def _begin(self, connection: HttpConnection, session: Session) -> Session:
        def rights_changed() -> None:
            session.valid_until_ms = 0
            if not session.is_catching_up:
                connection.transport.abort()

        def adopt(latest: Principal) -> bool:
            session.valid_until_ms = 0  # The next request gets the current rights.
            earlier = session.principal
            return latest.roles == earlier.roles and latest.keeps_rights_of(earlier, ResourceType.FILE, ResourceType.ZNODE)

        self.end(connection)
        self._sessions[connection] = session
        session.tracked = self._access.track(session.principal, session.client, rights_changed, adopt)
        return session

    def end(self, connection: HttpConnection) -> None:
        """Forget the cached sign-in of an HTTP connection, if it has one."""
        if (session := self._sessions.pop(connection, None)) is not None:
            self._access.untrack(session.tracked)
            session.tracked = None  # it refers back to the session
