"""Keeps the requests on a bucket's route within that bucket, without I/O. The nodes check their signatures."""

from __future__ import annotations

from urllib.parse import unquote_to_bytes

from loggos.proxy.bodies import BadMessageError
from loggos.proxy.heads import Request


def first_segment(target: bytes) -> bytes:
    """Return the bucket that a target names literally. The nodes never normalise a path, so the rest of it is a key."""
    return target.partition(b"?")[0].removeprefix(b"/").partition(b"/")[0]


def check_copy_source(request: Request, bucket: bytes) -> None:
    """Raise BadMessageError if a request copies from another bucket. A presigned URL may have its headers in its query."""
    headers = [line.partition(b":") for line in request.fields.lines]
    parameters = [unquote_to_bytes(pair).partition(b"=") for pair in request.target.partition(b"?")[2].split(b"&")]
    for name, _, value in (*headers, *parameters):
        if name.lower() == b"x-amz-copy-source" and first_segment(unquote_to_bytes(value.strip())) != bucket:
            raise BadMessageError("this route serves one bucket: copy between buckets through a node's S3 port", 403)
