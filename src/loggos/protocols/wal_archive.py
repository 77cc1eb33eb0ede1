"""The names by which the file service recognises the WAL that the fleet's databases archive."""

from typing import Final

ARCHIVE_PREFIX: Final = "postgres."  # of the bucket with a database's archive


def is_archived_wal(bucket: str, key: str) -> bool:
    """Return whether an object is a WAL file, whose upload lets PostgreSQL remove a larger one."""
    generation, _, rest = key.partition("/")
    return bucket.startswith(ARCHIVE_PREFIX) and generation.isdecimal() and rest.startswith("wals/")
