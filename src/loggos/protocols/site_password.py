"""The digest of the shared password that visitors must enter to see a protected web service (docs/decisions/proxy.md).

The node's agent, which configures the reverse proxy, sends the proxy only this digest and never the password. The proxy computes
the digest of what a visitor enters, and compares the two.
"""

from __future__ import annotations

import hmac
from typing import Final

NOBODY: Final = "none"  # This value stands in place of a digest if no password may be accepted.


def password_digest(application: str, password: bytes) -> str:
    """Return the digest of a password, salted with the name of the service's application, or NOBODY for an empty password.

    Trailing line breaks are ignored, because a password that was read from a file usually ends with one.
    """
    password = password.rstrip(b"\r\n")
    return hmac.new(application.encode(), password, "sha256").hexdigest() if password else NOBODY
