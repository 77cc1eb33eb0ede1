"""Encrypts the files of a backup repository under a passphrase. docs/decisions/backups.md gives the reasons.

scrypt turns the passphrase and a random salt into a key for AES-256-GCM, a key for the HMAC-SHA-256 that names objects, and a
check value. Salt and check value are the *key id*, which is public. An encrypted file is

    key id (32 bytes) | random nonce (12) | ciphertext | tag (16)

and its path is authenticated with it. So a file needs nothing but the passphrase, and cannot stand in for another one.
"""

from __future__ import annotations

import hmac
import secrets
import threading
import unicodedata
from dataclasses import dataclass, field
from functools import lru_cache, partial
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.scrypt import Scrypt

KEY_ID_BYTES: Final = 32
_SALT_BYTES: Final = 16
_NONCE_BYTES: Final = 12
_TAG_BYTES: Final = 16
_HEAD_BYTES: Final = KEY_ID_BYTES + _NONCE_BYTES
OVERHEAD_BYTES: Final = _HEAD_BYTES + _TAG_BYTES
_KEYS_CACHED: Final = 16  # a repository has one key, and more only if its first backups raced


@dataclass(frozen=True, slots=True)
class Key:
    """What is derived from a passphrase and one salt."""

    id: bytes
    cipher: AESGCM = field(repr=False)
    naming: bytes = field(repr=False)

    def name_of(self, data: bytes) -> str:
        """Return the name of the object with this data. Without the key, it cannot confirm a guess of the data."""
        return hmac.digest(self.naming, data, "sha256").hex()

    def encrypt(self, path: str, data: bytes) -> bytes:
        """Return the contents of the file `path` that holds `data`."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return self.id + nonce + self.cipher.encrypt(nonce, data, self.id + path.encode())


def _derive(passphrase: bytes, salt: bytes) -> Key:
    # This takes 32 MiB. The costs are part of the format, so that a store can neither weaken them nor exhaust the memory.
    derived = Scrypt(salt, length=80, n=1 << 15, r=8, p=4).derive(passphrase)
    return Key(salt + derived[64:], AESGCM(derived[:32]), derived[32:64])


class Keyring:
    """The keys of one passphrase. Threads may share it."""

    def __init__(self, passphrase: str) -> None:
        normalized = unicodedata.normalize("NFKC", passphrase)  # systems differ in how they encode an accent
        self._derive = lru_cache(_KEYS_CACHED)(partial(_derive, normalized.encode()))
        self._deriving = threading.Lock()  # so that parallel transfers do not multiply scrypt's memory

    def create(self) -> Key:
        """Return a key with a random salt."""
        with self._deriving:
            return self._derive(secrets.token_bytes(_SALT_BYTES))

    def find(self, stored: bytes) -> Key | None:
        """Return the key whose id `stored` begins with, or None if that belongs to another passphrase."""
        with self._deriving:
            key = self._derive(stored[:_SALT_BYTES])
        return key if hmac.compare_digest(key.id, stored[:KEY_ID_BYTES]) else None

    def decrypt(self, path: str, stored: bytes) -> bytes | None:
        """Return the data in the file `path`, or None unless it was written there, exactly so, under this passphrase."""
        key = self.find(stored) if len(stored) >= OVERHEAD_BYTES else None
        if key is None:
            return None
        try:
            return key.cipher.decrypt(stored[KEY_ID_BYTES:_HEAD_BYTES], memoryview(stored)[_HEAD_BYTES:], key.id + path.encode())
        except InvalidTag:
            return None
