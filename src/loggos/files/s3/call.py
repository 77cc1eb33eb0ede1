"""One S3 request as its handler sees it, and the rows of the routing table."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

from loggos.files.http import HttpRequest, HttpResponse
from loggos.files.objects.store import ObjectStore
from loggos.files.s3 import checksums, http_headers
from loggos.files.s3.body import Body
from loggos.files.s3.errors import S3Error
from loggos.files.s3.sign_in import Requester
from loggos.security.grants import Operation

NO_CONTENT: Final = HttpResponse(204)
PAGE_ENTRIES_MAX: Final = 1_000  # as in S3
WRITES: Final = (Operation.CREATE, Operation.WRITE)
_NUMBER: Final = re.compile(r"[0-9]{1,18}")


def unquote(text: str) -> str:
    """Decode a part of a URL. Raises S3Error unless it is UTF-8, because a key is never rewritten."""
    if text.isascii() and "%" not in text:
        return text
    try:
        return unquote_to_bytes(text.encode("latin-1")).decode()
    except UnicodeError:
        raise S3Error(400, "InvalidURI", "The URL cannot be parsed: encode keys and parameters in UTF-8") from None


def parse_query(query: str) -> dict[str, str]:
    """Return a query's parameters. Raises S3Error for a repeated one, because a signature does not cover their order."""
    pairs = [pair.partition("=") for pair in query.replace("+", " ").split("&") if pair]
    parameters = {unquote(name): unquote(value) for name, _, value in pairs}
    if len(parameters) < len(pairs):
        raise S3Error(400, "InvalidArgument", "A query parameter is repeated: send each once")
    return parameters


def number(values: Mapping[str, str], name: str, default: int) -> int:
    """Return a parameter or header that is a count."""
    text = values.get(name, "")
    if text and not _NUMBER.fullmatch(text):
        raise S3Error(400, "InvalidArgument", f"{name} is invalid: send an integer that is not negative")
    return int(text or default)


def page_size(values: Mapping[str, str], name: str) -> int:
    """Return how many entries a page of a listing may have."""
    return min(number(values, name, PAGE_ENTRIES_MAX), PAGE_ENTRIES_MAX)


class S3Call:
    """A parsed request. `headers` includes those that a presigned URL carries in its query; for a form, they are its fields.

    The router sets `who` before it calls a handler, and for PUT and POST also `body`.
    """

    who: Requester
    body: Body

    def __init__(self, store: ObjectStore, request: HttpRequest, host_bucket: str = "") -> None:
        self.store = store
        self.request = request
        path, _, query = request.target.partition("?")
        bucket, _, key = (host_bucket + path if host_bucket else path[1:]).partition("/")
        self.host_bucket = host_bucket  # the bucket if the host name names it, or ""
        self.bucket = unquote(bucket)
        self.key = unquote(key)
        self.headers = request.headers
        self.parameters: dict[str, str] = {}
        if query:
            self._read_query(parse_query(query))

    def _read_query(self, parameters: Mapping[str, str]) -> None:
        headers = self.headers = dict(self.headers)
        for name, value in parameters.items():
            if checksums.is_placeholder(name.lower(), value, parameters):
                continue
            if name.lower().startswith("x-amz-"):
                headers[name.lower()] = http_headers.from_text(name.lower(), value)
            elif name not in ("content-type", "content-md5"):  # A URL of Signature Version 2 repeats these headers.
                self.parameters[name] = value

    async def check_owner(self, bucket: str, expected: str) -> None:
        """Raise S3Error unless the bucket belongs to the user whom the request expects."""
        if (await self.store.bucket(self.who.by, bucket)).owner != expected:
            advice = "send the name of the user who owns it, or no expected bucket owner"
            raise S3Error(403, "AccessDenied", f"The bucket {bucket} does not belong to {expected:.64}: {advice}")

    @property
    def location(self) -> str:
        """The object's URL, under the host name that the client used."""
        request = self.request
        is_encrypted = request.connection.transport.get_extra_info("ssl_object") is not None
        scheme = "https" if is_encrypted or request.headers.get("x-forwarded-proto") == "https" else "http"
        bucket = "" if self.host_bucket else f"/{self.bucket}"
        return f"{scheme}://{request.headers.get('host', '')}{bucket}/{quote(self.key)}"


class Route(NamedTuple):
    """An operation of S3. It needs `rights` on the request's path, or without any, only that the user may see that path.

    `accepts` names the parameters and the headers that the handler reads. unsupported.py decides about any others.
    """

    name: str
    handler: Callable[[S3Call], Awaitable[HttpResponse]]
    rights: tuple[Operation, ...] = ()
    accepts: tuple[str, ...] = ()


Routes = dict[str, Route]  # by "METHOD /bucket/key?subresource", followed by " copy" if the request names a source
