"""The names by which the file service recognises the WAL that the fleet's databases archive."""

from typing import Final

ARCHIVE_PREFIX: Final = "postgres."  # of the bucket with a database's archive


def is_archived_wal(bucket: str, key: str) -> bool:
    """Return whether an object is an archived file of PostgreSQL's write-ahead log, with a key such as "3/wals/NAME".

    Such an upload frees space, because PostgreSQL can then remove the larger original. It is recognised by its key and not by a
    request header, which the instances that an earlier release started would not send.
    """
    generation, _, rest = key.partition("/")
    return bucket.startswith(ARCHIVE_PREFIX) and generation.isdecimal() and rest.startswith("wals/")
