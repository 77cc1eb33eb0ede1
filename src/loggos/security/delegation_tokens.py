"""Delegation tokens for WebHDFS, in Hadoop's encoding, so that Hadoop's client can store and send them.

A token names a user and a time of expiry. Its password is an HMAC of those and of the credential with which the user obtained it.
So no node stores anything, and the token stops working when that credential is removed or the CA that the key derives from is
retired. The fields are those of Hadoop's Token, AbstractDelegationTokenIdentifier and Credentials classes.
"""

from __future__ import annotations

import base64
import hmac
import io
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from loggos.security.credentials import Credential

KEY_PURPOSE: Final = "delegation tokens"
KIND: Final = "SWEBHDFS delegation"  # Hadoop's client selects a token for swebhdfs:// by this kind
LIFETIME_S: Final = 7 * 86_400  # Hadoop's default for dfs.namenode.delegation.token.max-lifetime
LIFETIME_S_MAX: Final = 366 * 86_400
_VERSION: Final = b"\0"
_FILE_MAGIC: Final = b"HDTS"


@dataclass(frozen=True, slots=True)
class DelegationToken:
    """A Hadoop delegation token, with which a WebHDFS client authenticates as `user` until `expires_ms`.

    `service` is the "host:port" for which a client uses the token, and is not signed. Times are in ms since 1970.
    """

    user: str
    renewer: str
    issued_ms: int
    expires_ms: int
    service: str = ""
    password: bytes = field(default=b"", repr=False)

    def signed(self, key: bytes, credential: Credential) -> DelegationToken:
        """Return a signed copy of this token, whose password is an HMAC under `key` of the token's fields and of `credential`.

        Including the user's credential makes the token invalid once that credential is removed.
        """
        message = _sized(self._identifier()) + _number(credential.id) + credential.sha256
        return replace(self, password=hmac.digest(key, message, "sha256"))

    def find_credential(self, keys: Sequence[bytes], credentials: Iterable[Credential]) -> Credential | None:
        """Return the credential for which one of the keys has signed this token, or None. The expiry is not checked."""
        for credential in credentials:
            if any(hmac.compare_digest(self.signed(key, credential).password, self.password) for key in keys):
                return credential
        return None

    def to_bytes(self) -> bytes:
        """Serialize the token as Hadoop's `Token.write` does."""
        return b"".join(map(_sized, (self._identifier(), self.password, KIND.encode(), self.service.encode())))

    def to_url_string(self) -> str:
        """Return the token in URL-safe Base64, as the value of WebHDFS's query parameter `delegation`."""
        return base64.urlsafe_b64encode(self.to_bytes()).decode().rstrip("=")

    def _identifier(self) -> bytes:
        names = _sized(self.user.encode()) + _sized(self.renewer.encode()) + _sized(b"")  # the last is a proxy's own name
        # The two zeros are Hadoop's sequence number and key id.
        return _VERSION + names + b"".join(map(_number, (self.issued_ms, self.expires_ms, 0, 0)))


def parse_token(url_string: str) -> DelegationToken | None:
    """Decode a delegation token from the value of WebHDFS's query parameter `delegation`, without verifying its signature.

    Return None if the value is not a token in the format that Loggos issues.
    """
    try:
        outer = io.BytesIO(base64.b64decode(url_string + "=" * (-len(url_string) % 4), "-_", validate=True))
        identifier, password, _, service = (_read_sized(outer) for _ in range(4))
        inner = io.BytesIO(identifier[len(_VERSION) :])
        user, renewer, _ = (_read_sized(inner).decode() for _ in range(3))
        token = DelegationToken(user, renewer, _read_number(inner), _read_number(inner), service.decode(), password)
    except ValueError:
        return None
    return token if token._identifier() == identifier else None


def token_file(token: DelegationToken, services: Iterable[str]) -> bytes:
    """Return the contents of a file for $HADOOP_TOKEN_FILE_LOCATION that holds the token once for each "host:port"."""
    entries = [_sized(service.encode()) + replace(token, service=service).to_bytes() for service in dict.fromkeys(services)]
    return _FILE_MAGIC + _VERSION + _number(len(entries)) + b"".join(entries) + _number(0)  # no secret keys follow


def _number(value: int) -> bytes:
    """Encode a non-negative integer as Hadoop's VLong: one byte up to 127, or else a length byte and the big-endian bytes."""
    if value < 0x80:
        return bytes([value])
    size = (value.bit_length() + 7) // 8
    return bytes([0x90 - size]) + value.to_bytes(size)


def _sized(data: bytes) -> bytes:
    return _number(len(data)) + data


def _read_exactly(source: io.BytesIO, size: int) -> bytes:
    if size > len(source.getbuffer()) - source.tell():
        raise ValueError("the token is cut off")
    return source.read(size)


def _read_number(source: io.BytesIO) -> int:
    first = _read_exactly(source, 1)[0]
    if first < 0x80:
        return first
    if not 1 <= 0x90 - first <= 8:
        raise ValueError("a number is negative")
    return int.from_bytes(_read_exactly(source, 0x90 - first))


def _read_sized(source: io.BytesIO) -> bytes:
    return _read_exactly(source, _read_number(source))
