"""Reads the multipart/form-data of a browser's upload (RFC 7578), and checks it against its policy.

The fields come first and are held in memory. The field `file` is streamed, and S3 ignores whatever follows it.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Final

import msgspec

from loggos.base.interfaces import Buffer
from loggos.files.http import HttpRequest
from loggos.files.s3 import http_headers, tags
from loggos.files.s3.errors import S3Error

FIELDS_BYTES_MAX: Final = 20 << 10  # before the file, as in S3
_FILENAME: Final = "${filename}"
_BOUNDARY: Final = re.compile(r'multipart/form-data\s*;.*?\bboundary="?([^";]{1,70})', re.IGNORECASE)
_PARAMETER: Final = re.compile(r';\s*(name|filename)=(?:"([^"]*)"|([^;\s]*))', re.IGNORECASE)
_NAME: Final = re.compile(r"[!#-'*+.0-9^-z|~-]+")  # A field may become a header.
_NEEDS_NO_CONDITION: Final = re.compile(r"policy|signature|awsaccesskeyid|x-amz-signature|x-ignore-.*|x-amz-checksum-.*")


def _malformed(reason: str) -> S3Error:
    return S3Error(400, "MalformedPOSTRequest", f"The form is invalid: {reason}")


def _denied(reason: str) -> S3Error:
    return S3Error(403, "AccessDenied", f"Invalid according to Policy: {reason}")


class _Policy(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    expiration: Annotated[str, msgspec.Meta(pattern=r"^[0-9-]{10}T[0-9:.]+Z$")]
    conditions: list[dict[str, str | int] | tuple[str, str | int, str | int]]


class Form:
    """A form's fields, by their names in lower case, and the Decoder of its file. `rest` is what was read beyond the fields."""

    def __init__(self, delimiter: bytes, fields: dict[str, str], rest: bytes) -> None:
        self.fields = fields
        self.rest = rest
        self._delimiter = delimiter
        self._tail = b""  # may be the start of the delimiter
        self._has_ended = False
        self._size = self._size_min = 0
        self._size_max = 1 << 63

    def headers(self) -> dict[str, str]:
        """Return the fields as the headers that a PUT would have."""
        return {
            f"x-amz-{name}" if name in ("acl", "tagging") else name: http_headers.from_text(
                name, tags.from_form(value) if name == "tagging" else value
            )
            for name, value in self.fields.items()
            if name != "policy" and not name.startswith("x-ignore-")
        }

    def check_policy(self, bucket: str, now_s: float) -> None:
        """Raise S3Error unless the policy is valid, has not expired, and allows every field. It also limits the file's size."""
        fields = {**self.fields, "bucket": bucket}
        try:
            policy = msgspec.json.decode(b64decode(fields.get("policy", "")), type=_Policy)
            expiration_s = datetime.fromisoformat(policy.expiration).timestamp()
            conditions = self._conditions(policy)
        except (ValueError, msgspec.DecodeError) as error:
            raise S3Error(400, "InvalidPolicyDocument", f"The form's policy is invalid: {error}") from None
        if expiration_s < now_s:
            raise _denied("Policy expired. Ask for another form")
        for operator, name, wanted in conditions:
            value = fields.get(name, "")
            # A browser uses the last of several content types.
            values = [each.strip() for each in value.split(",")] if name == "content-type" else [value]
            if not (value == wanted if operator == "eq" else all(each.startswith(wanted) for each in values)):
                raise _denied(f'Policy Condition failed: ["{operator}", "${name}", "{wanted}"]')
        covered = {name for _, name, _ in conditions}
        if extra := [name for name in fields if name not in covered and not _NEEDS_NO_CONDITION.fullmatch(name)]:
            raise _denied(f"Extra input fields: {', '.join(extra)}. Add a condition for each")

    def _conditions(self, policy: _Policy) -> list[tuple[str, str, str]]:
        conditions = []
        for condition in policy.conditions:
            if not condition:
                raise ValueError("remove the empty condition")
            if isinstance(condition, dict):
                conditions += [("eq", name.lower(), str(value)) for name, value in condition.items()]
                continue
            operator, first, second = map(str, condition)
            if operator.lower() in ("eq", "starts-with") and first.startswith("$"):
                conditions.append((operator.lower(), first[1:].lower(), second))
            elif operator.lower() == "content-length-range" and 0 <= int(first) <= int(second):
                self._size_min = max(self._size_min, int(first))
                self._size_max = min(self._size_max, int(second))
            else:
                raise ValueError(f"correct the condition {list(condition)}")
        return conditions

    def feed(self, data: Buffer) -> list[Buffer]:
        """Return the file's content within the next bytes of the body."""
        if self._has_ended:
            return []
        joined = self._tail + data
        found = joined.find(self._delimiter)
        self._has_ended = found >= 0
        end = found if self._has_ended else max(0, len(joined) - len(self._delimiter))
        self._tail = joined[end:]
        self._size += end
        if self._size > self._size_max:
            raise S3Error(400, "EntityTooLarge", f"The policy allows at most {self._size_max} bytes: send a smaller file")
        return [memoryview(joined)[:end]] if end else []

    def finish(self) -> Mapping[str, str]:
        """Raise S3Error if the file was cut off or is too small."""
        if not self._has_ended:
            raise _malformed("it ends within the file, so send it again")
        if self._size < self._size_min:
            raise S3Error(400, "EntityTooSmall", f"The policy requires at least {self._size_min} bytes: send a larger file")
        return {}


async def read_form(request: HttpRequest) -> Form:
    """Read a form as far as its file. Raises S3Error if it is invalid."""
    if (boundary := _BOUNDARY.match(request.headers.get("content-type", ""))) is None:
        raise _malformed("send it as multipart/form-data")
    delimiter = b"\r\n--" + boundary[1].encode("latin-1")
    chunks, _ = await request.take(FIELDS_BYTES_MAX)
    rest = b"".join([b"\r\n", *chunks]).partition(delimiter)[2]
    fields: dict[str, str] = {}
    while True:
        head, separator, rest = rest.partition(b"\r\n\r\n")
        if not separator:
            raise _malformed(f"the field `file` must begin within its first {FIELDS_BYTES_MAX} bytes")
        parameters = {name.lower(): quoted or bare for name, quoted, bare in _PARAMETER.findall(_decode(head))}
        if (name := parameters.get("name", "").lower()) == "file":
            break
        if name in fields or not _NAME.fullmatch(name):
            raise _malformed(f"the field name {name!r:.64} is repeated or invalid")
        value, _, rest = rest.partition(delimiter)
        fields[name] = _decode(value)
    filename = re.split(r"[/\\]", parameters.get("filename", ""))[-1]
    if sum([value.count(_FILENAME) for value in fields.values()]) * len(filename) > FIELDS_BYTES_MAX:
        raise _malformed("shorten the file's name")
    fields = {name: value.replace(_FILENAME, filename) for name, value in fields.items()}
    if not fields.get("key"):
        raise S3Error(400, "InvalidArgument", "The form has no key: put the field `key` before the file")
    return Form(delimiter, fields, rest)


def _decode(text: bytes) -> str:
    try:
        return text.decode()
    except UnicodeDecodeError:
        raise _malformed("send its fields in UTF-8") from None
