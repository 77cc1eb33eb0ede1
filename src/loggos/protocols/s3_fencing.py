"""How an S3 request names the lock that fences it: in two signed headers, or in the session token, which every client can set."""

from __future__ import annotations

from typing import Final
from urllib.parse import quote

LOCK_HEADER: Final = "x-amz-loggos-lock"  # the lock's path, percent-encoded
LOCK_TOKEN_HEADER: Final = "x-amz-loggos-lock-token"
SESSION_TOKEN_PREFIX: Final = "loggos-lock:"


def session_token(lock: str, token: int) -> str:
    """Return the session token for the lock at this path, with its fencing token."""
    return f"{SESSION_TOKEN_PREFIX}{token}:{quote(lock)}"
