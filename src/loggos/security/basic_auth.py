"""HTTP Basic authentication (RFC 7617)."""

from __future__ import annotations

import base64


def format_basic(user: str, secret: str) -> str:
    """Return the value of the HTTP Authorization header for Basic authentication as `user`."""
    return "Basic " + base64.b64encode(f"{user}:{secret}".encode()).decode()


def parse_basic(header: str) -> tuple[str, bytes] | None:
    """Return the user and the secret in the value of an Authorization header, or None if it holds no Basic credentials."""
    scheme, _, encoded = header.strip().partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        user, colon, secret = base64.b64decode(encoded.strip(), validate=True).partition(b":")
    except ValueError:
        return None
    return (user.decode(errors="replace"), secret) if colon else None
