"""The HTTP headers of objects: those that are stored, conditions, and ranges (RFC 9110)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from email.utils import formatdate, mktime_tz, parsedate_tz
from functools import lru_cache
from typing import Final

from loggos.files.commands import Condition
from loggos.files.namespace.object_metadata import Headers
from loggos.files.s3.errors import S3Error
from loggos.files.s3.unsupported import USER_METADATA, not_implemented

STORED: Final = ("content-type", "cache-control", "content-disposition", "content-encoding", "content-language", "expires")
WRITE_CONDITIONS: Final = ("if-match", "if-none-match")
CONDITIONS: Final = (*WRITE_CONDITIONS, "if-modified-since", "if-unmodified-since")
_USER_BYTES_MAX: Final = 2 << 10  # as in S3
_NAME: Final = re.compile(r"[!#-'*+.0-9^-z|~-]+")
_CONTROL: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f]")
_RANGE: Final = re.compile(r"bytes=(?=.*[0-9])([0-9]{0,20})-([0-9]{0,20})", re.IGNORECASE)


def from_text(name: str, text: str) -> str:
    """Return a parameter or a form's field as a header's value. Raises S3Error if it could start another header."""
    if _CONTROL.search(text) or not _NAME.fullmatch(name):
        raise S3Error(400, "InvalidArgument", f"{name!r:.64} cannot be a header: remove its special characters")
    return text.encode().decode("latin-1")


def lines(headers: Mapping[str, object]) -> str:
    """Return headers as HttpResponse takes them."""
    return "".join([f"{name}: {value}\r\n" for name, value in headers.items()])


@lru_cache(256)
def date(time_s: int) -> str:
    """Return a time as HTTP writes it."""
    return formatdate(time_s, usegmt=True)


def to_store(headers: Mapping[str, str]) -> Headers:
    """Return the headers of an upload that its downloads repeat. Raises S3Error if they are too large or invalid."""
    stored = {name: value for name, value in headers.items() if name.startswith(USER_METADATA)}
    user_bytes = sum([len(name) - len(USER_METADATA) + len(value) for name, value in stored.items()])
    stored.update({name: headers[name] for name in (*STORED, "x-amz-website-redirect-location") if headers.get(name)})
    codings = [coding for coding in stored.pop("content-encoding", "").split(",") if coding.strip().lower() != "aws-chunked"]
    if any(codings):
        stored["content-encoding"] = ",".join(codings).strip()
    if user_bytes > _USER_BYTES_MAX:
        raise S3Error(400, "MetadataTooLarge", f"The user metadata has more than {_USER_BYTES_MAX} bytes: shorten it")
    if _CONTROL.search("".join(stored.values())):  # The proxy and strict clients would reject each download.
        raise S3Error(400, "InvalidArgument", "A header of the object has a control character: remove it")
    return tuple(stored.items())


def _has_etag(listed: str, etag: str) -> bool:
    return any(each.strip(' "') in ("*", etag) for each in listed.split(","))


def _is_modified_since(text: str | None, modified_ms: int) -> bool | None:
    """Return None for a missing or invalid date, which HTTP ignores."""
    try:
        parsed = parsedate_tz(text) if text else None
        return modified_ms // 1000 > mktime_tz(parsed) if parsed else None
    except (ValueError, OverflowError):
        return None


def precondition_failed() -> S3Error:
    """Return the error for a condition that does not hold."""
    return S3Error(412, "PreconditionFailed", "At least one of the preconditions that you specified did not hold")


def check_conditions(headers: Mapping[str, str], etag: str, modified_ms: int, prefix: str = "") -> bool:
    """Return False if the client has this version already. Raises S3Error if it requires another version."""
    match, none_match, modified_since, unmodified_since = [headers.get(prefix + name) for name in CONDITIONS]
    is_other_version = _is_modified_since(unmodified_since, modified_ms) if match is None else not _has_etag(match, etag)
    if is_other_version:
        raise precondition_failed()
    if none_match is not None:
        return not _has_etag(none_match.replace("W/", ""), etag)
    return _is_modified_since(modified_since, modified_ms) is not False


def write_condition(headers: Mapping[str, str]) -> Condition:
    """Return the condition of a write or a delete, which the replicated log decides."""
    match = headers.get("if-match")
    none_match = headers.get("if-none-match", "")
    if "," in (match or "") + none_match:
        raise not_implemented("A write with several ETags in a condition")
    required = "" if match is None else match.strip('"') or '""'  # An empty ETag is a condition too, which never holds.
    excluded = none_match.removeprefix("W/").strip('"')
    return Condition(required, if_absent=True) if excluded == "*" else Condition(required, if_none_match=excluded)


def requested_range(headers: Mapping[str, str], size: int, etag: str, modified_ms: int) -> tuple[int, int] | None:
    """Return the start and end of the Range, or None for the whole object. As in S3, several or invalid ranges mean that."""
    if (found := _RANGE.fullmatch(headers.get("range", ""))) is None:
        return None
    first, last = found.groups()
    is_reversed = first and last and int(first) > int(last)
    if is_reversed or headers.get("if-range") not in (None, f'"{etag}"', date(modified_ms // 1000)):
        return None
    start = int(first) if first else max(0, size - int(last))
    is_satisfiable = start < size if first else int(last) > 0
    if not is_satisfiable:
        raise S3Error(416, "InvalidRange", f"The range is outside the object, which has {size} bytes", ActualObjectSize=str(size))
    return start, min(size, int(last) + 1) if first and last else size
