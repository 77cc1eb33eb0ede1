"""Remembers who has signed in on each HTTP connection, for WebHDFS and S3, and words the denials of both."""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field
from typing import Final

from loggos.files.commands import GRANT_HOLDERS, Caller
from loggos.files.http import HttpConnection
from loggos.files.namespace.inodes import SUPERGROUP
from loggos.files.path_grants import MissingRight, PathGrants
from loggos.security.access import AccessControl, Client, TrackedConnection
from loggos.security.denials import ask_for_grant
from loggos.security.grants import Operation, Principal, ResourceType
from loggos.security.lock_rights import may_use_lock

NEVER_MS: Final = 1 << 63


@dataclass(eq=False, slots=True)
class Session:
    """The result of checking the credentials of a connection's latest request, which later requests with the same ones reuse.

    `caller` is None for an anonymous client, and `grants` is None for a client that needs none. The credentials are checked again
    from `valid_until_ms` on. While `is_catching_up`, the connection serves nothing, so a change of rights need not close it.
    """

    client: Client
    principal: Principal
    caller: Caller | None
    grants: PathGrants | None
    credentials: bytes = field(repr=False)
    valid_until_ms: int
    is_catching_up: bool = False
    tracked: TrackedConnection | None = None
    proxied_request: int | None = None  # the number of its latest request, if a proxy shares the connection among users

    def may_fence(self, lock: str) -> bool:
        """Return whether the user may tie writes to the lock at this path, if there is one."""
        return not lock or self.principal.allows(Operation.CREATE, ResourceType.ZNODE, lock)


class Sessions:
    """The sessions of one protocol.

    It closes a connection when its user loses a right on files or locks, which ends a transfer in progress (safety rule 37).
    """

    def __init__(self, access: AccessControl) -> None:
        self._access = access
        self._sessions: dict[HttpConnection, Session] = {}

    def find(self, connection: HttpConnection, credentials: bytes) -> Session | None:
        """Return the connection's session if it began with these credentials. It may be outdated."""
        session = self._sessions.get(connection)
        return session if session is not None and hmac.compare_digest(session.credentials, credentials) else None

    def begin(
        self, connection: HttpConnection, client: Client, principal: Principal, credentials: bytes, valid_until_ms: int = NEVER_MS
    ) -> Session:
        """Replace the connection's session."""
        groups = (*principal.roles, SUPERGROUP if principal.is_admin else GRANT_HOLDERS)
        caller = Caller(principal.name, groups, principal.is_admin, -principal.task, address=client.host)
        grants = None if principal.is_unrestricted else PathGrants(principal)
        session = Session(client, principal, None if principal.is_anonymous else caller, grants, credentials, valid_until_ms)

        def rights_changed() -> None:
            session.valid_until_ms = 0
            has_left = session.proxied_request is not None and session.proxied_request < connection.served
            if not session.is_catching_up and not has_left:
                connection.transport.abort()

        def adopt(latest: Principal) -> bool:
            session.valid_until_ms = 0  # The next request gets the current rights.
            return latest.roles == principal.roles and latest.keeps_rights_of(principal, ResourceType.FILE, ResourceType.ZNODE)

        self.end(connection)
        self._sessions[connection] = session
        session.tracked = self._access.track(principal, client, rights_changed, adopt)
        return session

    def end(self, connection: HttpConnection) -> None:
        """Forget the session of an HTTP connection, if it has one."""
        if (session := self._sessions.pop(connection, None)) is not None:
            self._access.untrack(session.tracked)
            session.tracked = None  # it refers back to the session

    async def catch_up(self, session: Session) -> None:
        """Wait for grants that were just made on another node. The request must then be authenticated and checked again."""
        session.is_catching_up = True
        await self._access.catch_up()
        session.is_catching_up = False

    def denial(self, session: Session, operation: str, missing: MissingRight | None, lock: str) -> str:
        """If a right is `missing` or the user may not use `lock`, log that and return the error message. Otherwise return ""."""
        principal = session.principal
        if missing is not None:
            self._access.record_denial(principal, operation.lower(), missing.path, session.client)
            needs = missing.needs
            advice = ask_for_grant(principal.name, "files", missing.path, missing.operation) if missing.operation else ""
        elif lock and not may_use_lock(self._access, principal, lock.encode(), session.client):
            needs = f"the right CREATE on the lock's znode {lock}"
            advice = ask_for_grant(principal.name, "coordination", lock)
        else:
            return ""
        return f"Permission denied: user={principal.name} needs {needs}: {advice or 'ask an administrator'}"
