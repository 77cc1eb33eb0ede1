"""Generates users' secrets, and derives the verifiers that the cluster stores in their place.

A secret is 128 random bits, so it cannot be guessed from its hash, and one SHA-256 is enough to check it. SCRAM (RFC 5802)
prescribes a slow derivation, which runs only when a secret is created.
"""

from __future__ import annotations

import hashlib
import hmac
from typing import Final

from loggos.base.table import Record

SECRET_BYTES: Final = 16
SCRAM_ITERATIONS: Final = 4096  # the minimum of RFC 7677, and of Kafka's clients
SCRAM_HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}  # hashlib's name, by SASL mechanism


class ScramVerifier(Record, frozen=True):
    """What a server needs to check a SCRAM exchange (RFC 5802, section 3). It is not enough to sign in with."""

    mechanism: str
    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes


class Credential(Record, frozen=True):
    """The stored form of one of a user's secrets: its SHA-256 and its SCRAM verifiers, against which sign-ins are checked.

    `id` is the index in the replicated log at which it was added. `sha256` is empty if a Kafka client set the credential, because
    the cluster then never sees the password.
    """

    sha256: bytes = b""
    scram: tuple[ScramVerifier, ...] = ()
    id: int = 0
    created_ms: int = 0


def format_secret(random_bytes: bytes) -> str:
    """Return a secret as hexadecimal digits, which need no quoting in any client's configuration."""
    assert len(random_bytes) == SECRET_BYTES
    return random_bytes.hex()


def hash_secret(secret: bytes) -> bytes:
    """Return the SHA-256 of a secret, as `Credential.sha256` stores it."""
    return hashlib.sha256(secret).digest()


def scram_salt(user: str) -> bytes:
    """Return the SCRAM salt for all secrets that the cluster generates for `user`.

    A user has several secrets during a rotation. They share one salt, because the server sends it before it knows which secret
    the client holds. The salt is derived from the name, so that it does not reveal whether the user exists.
    """
    return hashlib.sha256(b"loggos scram salt " + user.encode()).digest()[:16]


def scram_verifier(mechanism: str, salted_password: bytes, salt: bytes, iterations: int) -> ScramVerifier:
    """Derive a verifier from SCRAM's SaltedPassword."""
    algorithm = SCRAM_HASHES[mechanism]
    stored_key = hashlib.new(algorithm, hmac.digest(salted_password, b"Client Key", algorithm)).digest()
    return ScramVerifier(mechanism, salt, iterations, stored_key, hmac.digest(salted_password, b"Server Key", algorithm))


def make_credential(user: str, secret: str) -> Credential:
    """Derive the verifiers of a generated secret for every way of signing in. This takes a few milliseconds."""
    salt = scram_salt(user)
    verifiers = []
    for mechanism, algorithm in SCRAM_HASHES.items():
        salted_password = hashlib.pbkdf2_hmac(algorithm, secret.encode(), salt, SCRAM_ITERATIONS)
        verifiers.append(scram_verifier(mechanism, salted_password, salt, SCRAM_ITERATIONS))
    return Credential(hash_secret(secret.encode()), tuple(verifiers))
