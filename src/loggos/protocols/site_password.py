"""The digest of the password that protects a service's site (docs/decisions/proxy.md).

A node's agent sends the proxy only this digest, never the password. The proxy computes the same of what a visitor enters.
"""

from __future__ import annotations

import hmac
from typing import Final

NOBODY: Final = "none"  # in place of a digest, so that no password fits


def password_digest(application: str, password: bytes) -> str:
    """Return the digest of a password. A line break at its end, as a file has, is no part of it. An empty one fits nobody."""
    password = password.rstrip(b"\r\n")
    return hmac.new(application.encode(), password, "sha256").hexdigest() if password else NOBODY
