"""The errors of S3. Clients tell them apart by their code."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from loggos.base.errors import ClientError
from loggos.files.errors import ErrorKind, FilesError

# Clients retry after 409, 412 and 5xx, so a lost lock and a full quota get 403.
_TRANSLATIONS: Final = {
    **{kind: (400, kind.class_name) for kind in ErrorKind if kind.value.startswith("s3.")},
    **{kind: (404, kind.class_name) for kind in (ErrorKind.NO_BUCKET, ErrorKind.NO_KEY, ErrorKind.NO_UPLOAD)},
    **{kind: (409, kind.class_name) for kind in (ErrorKind.BUCKET_EXISTS, ErrorKind.BUCKET_OWNED)},
    **dict.fromkeys((ErrorKind.PATH, ErrorKind.ARGUMENT, ErrorKind.HADOOP_ARGUMENT), (400, "InvalidArgument")),
    **dict.fromkeys((ErrorKind.ACCESS_DENIED, ErrorKind.SECURITY, ErrorKind.READ_ONLY), (403, "AccessDenied")),
    **dict.fromkeys((ErrorKind.NAME_QUOTA, ErrorKind.SPACE_QUOTA, ErrorKind.DIRECTORY_FULL), (403, "QuotaExceeded")),
    **dict.fromkeys((ErrorKind.EXISTS, ErrorKind.PARENT_NOT_DIRECTORY, ErrorKind.NOT_DIRECTORY), (409, "KeyConflict")),
    **dict.fromkeys((ErrorKind.BEING_WRITTEN, ErrorKind.SNAPSHOT), (409, "OperationAborted")),
    **dict.fromkeys((ErrorKind.RETRY, ErrorKind.IO, ErrorKind.BLOCK_MISSING), (503, "ServiceUnavailable")),
    ErrorKind.LONG_NAME: (400, "KeyTooLongError"),
    ErrorKind.LOCK_LOST: (403, "LockLost"),
    ErrorKind.NOT_EMPTY: (409, "BucketNotEmpty"),
    ErrorKind.PRECONDITION: (412, "PreconditionFailed"),
}
_EXPECTED_TEXTS: Final = {  # Programs search a message for these.
    "NoSuchKey": "The specified key does not exist. ",
    "NoSuchBucket": "The specified bucket does not exist. ",
}


class S3Error(ClientError):
    """A rejected S3 request, with its HTTP status and S3's error code. `details` are further elements of the error document."""

    def __init__(self, status: int, code: str, reason: str, **details: str) -> None:
        super().__init__(reason)
        self.status = status
        self.code = code
        self.reason = reason
        self.details = details


def translate(error: FilesError, headers: Container[str] = ()) -> S3Error:
    """Return S3's form of an error of the file system, for a request with these headers. An unknown outcome becomes 500."""
    failed = [name for name in ("If-None-Match", "If-Match") if error.kind is ErrorKind.PRECONDITION and name.lower() in headers]
    details = {"Condition": failed[0]} if failed else {}  # s3fs needs this to raise FileExistsError
    status, code = _TRANSLATIONS.get(error.kind, (500, "InternalError"))
    return S3Error(status, code, _EXPECTED_TEXTS.get(code, "") + error.reason, **details)
