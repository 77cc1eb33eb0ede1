"""Lets Loggos's object store recognise the uploads with which managed PostgreSQL databases archive their write-ahead log (WAL).
"""

from typing import Final

ARCHIVE_PREFIX: Final = "postgres."  # The name of each bucket with a database's archive begins with this.


def is_archived_wal(bucket: str, key: str) -> bool:
    """Return whether an object is an archived WAL file, with a key such as "3/wals/NAME".

    The number is the database's *generation*, which rises with each recovery or major upgrade. Such an upload frees disk space,
    because PostgreSQL can then remove the larger original. The upload is recognised by its key and not by a request header,
    because database instances that an earlier release of Loggos started would not send the header.
    """
    generation, _, rest = key.partition("/")
    return bucket.startswith(ARCHIVE_PREFIX) and generation.isdecimal() and rest.startswith("wals/")
