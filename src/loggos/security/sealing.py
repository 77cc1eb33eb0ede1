"""Encrypts secrets and access keys for the log, with AES-256-GCM. A secret's name is authenticated, so values cannot be swapped.

A sealed value is a format byte, the first bytes of the key's SHA-256, a random nonce, and the ciphertext with its tag. A node
without security has no key, and uses `PUBLIC_KEY`: that keeps values out of casual sight, and protects nothing.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from loggos.base.errors import ConfigError

VALUE_BYTES_MAX: Final = 60 << 10  # enough for a certificate chain; every node keeps all values in memory
PUBLIC_KEY: Final = hashlib.sha256(b"loggos fleet secrets, without security").digest()
NONCE_BYTES: Final = 12
_FORMAT: Final = b"\1"
_KEY_ID_BYTES: Final = 8
_HEAD_BYTES: Final = len(_FORMAT) + _KEY_ID_BYTES


class Protection(StrEnum):
    """What protects a stored value, as seen by a node."""

    ENCRYPTED = "encrypted"
    NONE = "not encrypted"
    KEY_MISSING = "key missing"


def _head(key: bytes) -> bytes:
    return _FORMAT + hashlib.sha256(key).digest()[:_KEY_ID_BYTES]


def _key_of(sealed: bytes, keys: Sequence[bytes]) -> bytes | None:
    return next((key for key in (*keys, PUBLIC_KEY) if sealed.startswith(_head(key))), None)


def key_tag(sealed: bytes) -> bytes:
    """Return the start of a sealed value, which identifies its key, and is enough for `protection_of` and `has_former_key`."""
    return sealed[:_HEAD_BYTES]


def protection_of(sealed: bytes, keys: Sequence[bytes]) -> Protection:
    """Return what protects a sealed value. `keys` are the node's."""
    key = _key_of(sealed, keys)
    if key is None:
        return Protection.KEY_MISSING
    return Protection.NONE if key == PUBLIC_KEY else Protection.ENCRYPTED


def has_former_key(sealed: bytes, keys: Sequence[bytes]) -> bool:
    """Return whether a node with these `keys` can read a value, but would seal it with another key."""
    return bool(keys) and _key_of(sealed, keys) not in (None, keys[0])


def seal(name: str, value: bytes, keys: Sequence[bytes], nonce: bytes) -> bytes:
    """Encrypt the value of the secret `name` with the first of the node's `keys`. `nonce` must be random."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM  # imported late: it costs an idle agent 8 MiB

    assert len(nonce) == NONCE_BYTES
    key = keys[0] if keys else PUBLIC_KEY
    return _head(key) + nonce + AESGCM(key).encrypt(nonce, value, _head(key) + name.encode())


def unseal(name: str, sealed: bytes, keys: Sequence[bytes]) -> bytes:
    """Return the value of the secret `name`. Raises ConfigError if none of the node's `keys` has sealed it under that name."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    advice = f"set it again with `loggos secret set {name}`"
    key = _key_of(sealed, keys)
    if key is None:
        cause = "this node lacks the key that encrypted it, as after a restore without the cluster's secrets directory"
        raise ConfigError(f"cannot read the secret {name}: {cause}: {advice}")
    nonce, ciphertext = sealed[_HEAD_BYTES:][:NONCE_BYTES], sealed[_HEAD_BYTES + NONCE_BYTES :]
    try:
        return AESGCM(key).decrypt(nonce, ciphertext, _head(key) + name.encode())
    except (InvalidTag, ValueError):
        raise ConfigError(f"cannot read the secret {name}: its stored value is damaged: {advice}") from None
