"""A certificate authority (CA) of a cluster. This module does not import `ssl`, which an unsecured node need not load."""

from __future__ import annotations

import base64
import hashlib
import re
from typing import Final

import msgspec

_PEM: Final = re.compile(r"\s*-----BEGIN CERTIFICATE-----([A-Za-z0-9+/=\s]+)-----END CERTIFICATE-----\s*", re.ASCII)


class Authority(msgspec.Struct, frozen=True):
    """A CA's certificate and private key, as PEM. `generation` increases by one each time that the cluster replaces its CA."""

    certificate: str
    key: str
    generation: int = 0

    def __repr__(self) -> str:
        return f"Authority({self.fingerprint})"

    @property
    def fingerprint(self) -> str:
        """The SHA-256 of the certificate, in hexadecimal."""
        return fingerprint(self.certificate)


def fingerprint(certificate: str) -> str:
    """Return the SHA-256 of one PEM certificate in hexadecimal, as OpenSSL computes it. Raises ValueError for any other text."""
    found = _PEM.fullmatch(certificate)
    if found is None:
        raise ValueError("the text is not one PEM certificate")
    return hashlib.sha256(base64.b64decode(found[1])).hexdigest()
