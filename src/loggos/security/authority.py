"""A certificate authority (CA) of a cluster. This module does not import `ssl`, which an unsecured node need not load."""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
from typing import Final

import msgspec

_PEM: Final = re.compile(r"\s*-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----\s*", re.ASCII)


class Authority(msgspec.Struct, frozen=True):
    """A CA's certificate and private key, as PEM. `generation` increases by one each time that the cluster replaces its CA.

    `inherited_keys` are the keys with which the fleet's secrets were encrypted under earlier CAs.
    """

    certificate: str
    key: str
    generation: int = 0
    inherited_keys: tuple[bytes, ...] = ()

    def __repr__(self) -> str:
        return f"Authority({self.fingerprint})"

    @property
    def fingerprint(self) -> str:
        """The SHA-256 of the certificate, in hexadecimal."""
        return fingerprint(self.certificate)

    @property
    def sealing_keys(self) -> tuple[bytes, ...]:
        """The keys for the fleet's secrets: this CA's own, which encrypts, and then the inherited ones, which only decrypt."""
        return hmac.digest(self.key.encode(), b"fleet secrets", "sha256"), *self.inherited_keys


def fingerprint(certificate: str) -> str:
    """Return the SHA-256 of one PEM certificate in hexadecimal, as OpenSSL computes it. Raises ValueError for any other text."""
    found = _PEM.fullmatch(certificate)
    if found is None:
        raise ValueError("the text is not one PEM certificate")
    return hashlib.sha256(base64.b64decode(found[1])).hexdigest()
