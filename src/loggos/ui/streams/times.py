"""Parses the times that users enter."""

from __future__ import annotations

from datetime import UTC, datetime

from loggos.base.errors import InputError


def parse_time(text: str) -> datetime:
    """Return an ISO 8601 time. Without a zone it is in UTC, since the user does not know the console's. Raises InputError."""
    try:
        time = datetime.fromisoformat(text.strip())
    except ValueError:
        raise InputError(f"{text[:40]!r} is not a time: write `2026-01-31T12:00` for UTC, or `2026-01-31T12:00+01:00`") from None
    return time if time.tzinfo else time.replace(tzinfo=UTC)
