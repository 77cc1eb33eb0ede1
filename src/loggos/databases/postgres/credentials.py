"""Derives a database's passwords and its CA from one random seed.

The cluster's CA is not used, because each of its certificates identifies a node. Anyone with an instance's key also has the
superuser's password, so an expiry would protect nothing, and the certificates have none.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from loggos.databases.postgres.logins import Login, Logins, Role, user_of
from loggos.fleet.managed.postgres.names import API_USER, OWNER, REPLICATOR, SUPERUSER
from loggos.fleet.specs.bounds import WORKLOADS_MAX

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import Pairs
    from loggos.fleet.state.table_rows import Rotation

SEED_BYTES: Final = 32
_PASSWORD_BYTES: Final = 16


@lru_cache(WORKLOADS_MAX)
def _authority_of(secret: bytes) -> str:
    """Derive a CA once. Another derivation has another signature, which would count as a change."""
    from loggos.security.certificates import derived_authority

    return derived_authority(secret)


class Credentials:
    """The credentials of one database."""

    def __init__(self, seed: bytes) -> None:
        self._seed = seed

    def password(self, role: str, number: int = 0) -> str:
        """Return a role's password after `number` rotations. It needs no quoting in a URL or in SQL."""
        purpose = f"password {role} {number}" if number else f"password {role}"
        return self._derive(purpose)[:_PASSWORD_BYTES].hex()

    def logins(self, declared: Pairs, rotation: Rotation) -> Logins:
        """Return who may sign in, given the declared roles."""

        def login(role: str, number: int) -> Login:
            return Login(user_of(role, number), self.password(role, number))

        roles = []
        for role, access in ((OWNER, ""), *declared):
            accepted = tuple(login(role, number) for number in rotation.accepted)
            roles.append(Role(role, access, given=login(role, rotation.given), accepted=accepted))
        internal = {role: self.password(role, rotation.internal) for role in (SUPERUSER, REPLICATOR, API_USER)}
        return Logins(tuple(roles), internal)

    def authority(self) -> str:
        """Return the CA's certificate as PEM."""
        return _authority_of(self._derive("authority"))

    def certificate(self, hosts: Iterable[str]) -> str:
        """Return a fresh key and its certificate as PEM."""
        from loggos.security.certificates import issue_derived_certificate

        return issue_derived_certificate(self._derive("authority"), hosts)

    def _derive(self, purpose: str) -> bytes:
        return hmac.digest(self._seed, purpose.encode(), "sha256")
