"""Who may sign in to a database at one moment. An agent derives this, and gives each of its instances a copy."""

from __future__ import annotations

import base64
import hashlib
import hmac
from typing import Final

import msgspec

from loggos.fleet.managed.postgres.names import OWNER

LOGINS_FILE: Final = ".logins.json"  # in an instance's $LOGGOS_SECRETS
_ITERATIONS: Final = 4_096  # PostgreSQL's own


class Login(msgspec.Struct, frozen=True):
    """What a client signs in with."""

    user: str
    password: str

    def __repr__(self) -> str:
        return f"Login({self.user!r})"


class Role(msgspec.Struct, frozen=True):
    """The owner, or a declared role with its `access`. During a rotation, a second login is accepted."""

    name: str
    access: str
    given: Login  # the login that clients get
    accepted: tuple[Login, ...]


class Logins(msgspec.Struct, frozen=True):
    """The application's roles, and the passwords of the superuser, the replicator and Patroni's API."""

    roles: tuple[Role, ...]
    internal: dict[str, str]

    def __repr__(self) -> str:
        return f"Logins({self.roles!r})"

    @classmethod
    def first(cls, passwords: dict[str, str]) -> Logins:
        """Return the logins of a database that has no declared role, and was never rotated."""
        owner = Login(OWNER, passwords.get(OWNER, ""))
        internal = {role: password for role, password in passwords.items() if role != OWNER}
        return cls((Role(OWNER, access="", given=owner, accepted=(owner,)),), internal)

    def of(self, role: str = OWNER) -> Login:
        """Return the login that a client of this role gets. Raises KeyError."""
        return {each.name: each.given for each in self.roles}[role]


def user_of(role: str, number: int) -> str:
    """Return the user that acts as `role` after `number` rotations. Two alternate, because each can have only one password."""
    if not number:
        return role
    return f"{role}_a" if number % 2 else f"{role}_b"


def verifier(password: str) -> str:
    """Return what PostgreSQL stores for a password (RFC 5803), so that no statement contains the password itself.

    A random password needs no random salt. With a fixed one, comparing two texts shows whether a password has changed.
    """
    salt = hmac.digest(password.encode(), b"salt", "sha256")[:16]
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, _ITERATIONS)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    return f"SCRAM-SHA-256${_ITERATIONS}:{_base64(salt)}${_base64(stored_key)}:{_base64(server_key)}"


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()
