"""Lists the keys of a bucket through s3fs's client, with no key left out or changed.

s3fs's own `ls` and `find` take keys for paths: they drop a leading slash, and confuse the object `a` with the prefix `a/`.

Code that expands patterns in S3, or mirrors a bucket, therefore reads the raw responses through this module.
"""

from __future__ import annotations

import errno
from collections.abc import Iterator
from typing import Any


def is_s3(fs: Any) -> bool:
    """Return whether an fsspec file system is that of s3fs."""
    return "s3" in ((fs.protocol,) if isinstance(fs.protocol, str) else fs.protocol)


def hides_keys_below_objects(page: dict[str, Any]) -> bool:
    """Return whether a listing is from MinIO, which stores `a/b` beside an object `a`, but shows it in no listing.

    `page` is a response from `list_pages`. If the result is True, the listing may be incomplete.
    """
    return bool(page["ResponseMetadata"]["HTTPHeaders"].get("server", "").startswith("MinIO"))


def list_pages(fs: Any, bucket: str, prefix: str, **options: Any) -> Iterator[dict[str, Any]]:
    """Yield each response of ListObjectsV2 for the keys that begin with `prefix`. Raises OSError unless it reaches the end."""
    while True:
        try:
            page = fs.call_s3("list_objects_v2", Bucket=bucket, Prefix=prefix, **options)
        except OSError as error:
            # The error is raised again with the URL as its file name, so that its message says what could not be listed.
            raise type(error)(error.errno, error.strerror or str(error), f"s3://{bucket}/{prefix}") from error
        yield page
        if not page.get("IsTruncated"):
            return
        token = page.get("NextContinuationToken")
        if not token or token == options.get("ContinuationToken"):
            reason = "the store cut its listing short, and gave no token to continue it: check that it supports ListObjectsV2"
            raise OSError(errno.EPROTO, reason, f"s3://{bucket}/{prefix}")
        options["ContinuationToken"] = token
