"""What a database's primary publishes about its archive, as JSON in a znode."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

import msgspec

STATUS_ZNODE: Final = "archive"  # below the database's namespace
FLUSHED_ZNODE: Final = "flushed"  # the generation and the last segment of the latest flush, with a space between
WANTED_ZNODE: Final = "base_backup_wanted"  # the time in ms at which a user has last asked for a base backup
POSITION_S: Final = 2.0  # for a primary to say how far it has written, while a user waits
REDIS_FLUSH_S: Final = 5.0  # for a Redis to archive its latest writes, while a user or the shipping of WAL waits
FLUSH_S: Final = 120.0  # more than an agent waits for a fail-over and for the archiving


class ArchiveStatus(msgspec.Struct, frozen=True):
    """The state of an archive. It is written only when it changes. Times are Unix times, or 0 if unknown."""

    earliest_ms: int = 0  # to which the database can be restored
    latest_ms: int = 0  # when WAL was last archived; an idle database archives none
    base_backup_ms: int = 0  # the end of the newest base backup
    base_backups: int = 0
    waiting_segments: int = 0
    failure: str = ""  # why archiving, a base backup or a recovery fails
    damage: str = ""  # a sentence if the newest base backup has pages with wrong checksums


def utc_text(time_ms: int) -> str:
    """Return a time as both people and PostgreSQL read it."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).isoformat(" ", "milliseconds" if time_ms % 1000 else "seconds")
