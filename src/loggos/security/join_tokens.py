"""Join tokens, which admit a machine to a secured cluster: their text format, and the log commands that manage them.

A token is the fingerprint of the cluster's CA and a random secret. The fingerprint lets the joining machine recognise the
cluster, and the secret admits the machine. The log holds only the secret's hash.

A token is single-use. The joining machine picks a random *claim* and stores it before it sends anything. The first claim takes
the token, and only that claim can present it again, which lets an interrupted join be repeated.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from msgspec.structs import replace

from loggos.base.errors import ConfigError
from loggos.base.ids import Index, Stamps
from loggos.base.state_machine import Command, CommandHandler, CommandRejectedError
from loggos.base.table import Record, Table

TOKEN_PREFIX: Final = "loggos1-"
TOKENS_MAX: Final = 256  # used and expired ones are kept until the table is full, so that an error can name the cause
LIFETIME_MS: Final = 3_600_000
LIFETIME_MS_MAX: Final = 30 * 86_400_000
ANOTHER_TOKEN: Final = "get another with `loggos members token`"
_TEXT: Final = re.compile(TOKEN_PREFIX + r"([0-9a-f]{64})-([0-9a-f]{32})")


class JoinToken(NamedTuple):
    """A parsed join token, with which a machine joins a secured cluster.

    `fingerprint`, the SHA-256 of the CA's certificate, identifies the cluster, and `secret` admits the machine. Both are
    hexadecimal.
    """

    fingerprint: str
    secret: str

    def __repr__(self) -> str:
        return f"JoinToken({self.fingerprint})"

    @property
    def text(self) -> str:
        """The join token as the string that an operator copies to the joining machine. It includes the secret."""
        return f"{TOKEN_PREFIX}{self.fingerprint}-{self.secret}"


def parse_token(text: str) -> JoinToken:
    """Parse the text of a join token into the CA's fingerprint and the secret.

    Raises ConfigError if it is malformed. The message does not quote the text, because that holds a secret.
    """
    match = _TEXT.fullmatch(text.strip())
    if match is None:
        raise ConfigError(f"the join token is malformed: copy all {len(JoinToken('0' * 64, '0' * 32).text)} characters of it")
    return JoinToken(match[1], match[2])


class IssuedToken(Record, frozen=True):
    """The cluster's stored record of a join token, a single-use secret that admits one machine.

    `authority` is the fingerprint of the CA that signed certificates when the token was issued. If `replaces` is not 0, the
    machine takes the place of the node with that id, which joined at the log position `replaces_joined`. With `accepts_loss`, it
    may do so although that node has the last copy of some data. Once the token is used, `claim` is the hash of a random value
    that identifies the machine, and `address` is the machine's peer address.
    """

    sha256: bytes
    authority: str
    expires_ms: int
    replaces: int = 0
    replaces_joined: int = 0
    claim: bytes = b""
    address: str = ""
    accepts_loss: bool = False

    def rejection_reason(self, claim: bytes, wall_ms: int) -> str:
        """Return why a machine cannot use this join token at the time `wall_ms`, or "" if it can.

        `claim` is the hash of a random value that identifies the machine, so that only the token's first user can present it
        again.
        """
        if self.claim and self.claim != claim:
            return f"the join token was already used by the machine at {self.address}: {ANOTHER_TOKEN}"
        if wall_ms >= self.expires_ms:
            return f"the join token has expired or was revoked: {ANOTHER_TOKEN}"
        return ""


class IssueToken(Command, frozen=True, tag=20):
    """Log command that adds a join token, which admits one machine to the cluster. Its result is the expiry in ms since 1970."""

    sha256: bytes
    authority: str
    lifetime_ms: int
    replaces: int = 0
    replaces_joined: int = 0
    accepts_loss: bool = False


class ClaimToken(Command, frozen=True, tag=21):
    """Log command that uses up a join token, by binding it to the joining machine at the peer address `address`.

    `claim` is the hash of a random value that only this machine knows, with which it can repeat an interrupted join.
    """

    sha256: bytes
    claim: bytes
    address: str


class RevokeTokens(Command, frozen=True, tag=22):
    """Log command that expires all join tokens, so that no machine can join with them. Its result is how many were unused."""


class JoinTokens:
    """The part of the replicated state that stores join tokens, and applies the log commands that issue, use and revoke them."""

    def __init__(self) -> None:
        self.table: Table[bytes, IssuedToken] = Table(IssuedToken, lambda token: token.sha256)
        self.handlers: dict[type[Command], CommandHandler] = {
            IssueToken: self._issue,
            ClaimToken: self._claim,
            RevokeTokens: self._revoke,
        }

    def _issue(self, command: IssueToken, index: Index, stamps: Stamps) -> int:
        if not 0 < command.lifetime_ms <= LIFETIME_MS_MAX:
            raise CommandRejectedError(f"a join token must expire within {LIFETIME_MS_MAX // 86_400_000} days")
        if command.sha256 in self.table:
            raise CommandRejectedError("the join token already exists")
        if len(self.table) >= TOKENS_MAX:
            spent = next((token for token in self.table if token.claim or token.expires_ms <= stamps.wall_ms), None)
            if spent is None:
                raise CommandRejectedError(f"{TOKENS_MAX} join tokens are unused: run `loggos members token --revoke-all`")
            self.table.drop(spent.sha256)
        expires_ms = stamps.wall_ms + command.lifetime_ms
        token = IssuedToken(command.sha256, command.authority, expires_ms, command.replaces, command.replaces_joined)
        self.table.put(replace(token, accepts_loss=command.accepts_loss))
        return expires_ms

    def _claim(self, command: ClaimToken, index: Index, stamps: Stamps) -> int:
        token = self.table.get(command.sha256)
        if token is None or not command.claim:
            raise CommandRejectedError(f"the join token is wrong: {ANOTHER_TOKEN}")
        if reason := token.rejection_reason(command.claim, stamps.wall_ms):
            raise CommandRejectedError(reason)
        self.table.put(replace(token, claim=command.claim, address=command.address))
        return 0

    def _revoke(self, command: RevokeTokens, index: Index, stamps: Stamps) -> int:
        unused = sum(1 for token in self.table if not token.claim and token.expires_ms > stamps.wall_ms)
        for token in list(self.table):
            self.table.put(replace(token, expires_ms=0))  # stays expired if the next leader's clock is behind
        return unused
