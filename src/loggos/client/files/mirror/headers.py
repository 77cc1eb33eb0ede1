"""Normalises the HTTP headers that belong to an S3 object, so that `loggos fs mirror` can copy them and compare two stores.

Those headers are the content type and similar standard ones, the user's metadata, and the tags.
"""

from __future__ import annotations

import mimetypes
import posixpath
from collections.abc import Iterable, Mapping
from typing import Final
from urllib.parse import parse_qsl, quote, urlencode

Headers = dict[str, str]  # by lower-case name
TAGS: Final = "x-amz-tagging"
_USER_METADATA: Final = "x-amz-meta-"
_STANDARD: Final = (
    "cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires",
    "x-amz-website-redirect-location",
)  # fmt: skip
_OCTETS: Final = "application/octet-stream"
_S3_DEFAULT_TYPE: Final = "binary/octet-stream"


def encode_tags(tags: Iterable[tuple[str, str]]) -> str:
    """Return the value of the header that sets these tags."""
    return urlencode(sorted(tags), quote_via=quote)


def of_object(response: Mapping[str, str]) -> Headers:
    """Return those headers of a download's `response` that the object's upload has set. Names must be in lower case."""
    headers = {"content-type": _OCTETS}
    headers.update({name: value for name, value in response.items() if name.startswith(_USER_METADATA)})
    headers.update({name: response[name] for name in _STANDARD if response.get(name)})
    # Some stores return "aws-chunked", which describes how the upload was framed, and not the content.
    codings = [coding for coding in headers.pop("content-encoding", "").split(",") if coding.strip() != "aws-chunked"]
    if any(codings):
        headers["content-encoding"] = ",".join(codings).strip()
    if response.get(TAGS):
        headers[TAGS] = encode_tags(parse_qsl(response[TAGS], keep_blank_values=True))
    return headers


def of_file(name: str) -> Headers:
    """Return the headers for the copy of a file that has none: the content type that its extension implies."""
    extension = posixpath.splitext(name)[1].lower()
    return {"content-type": mimetypes.types_map.get(extension) or mimetypes.common_types.get(extension) or _OCTETS}


def not_implied(name: str, headers: Headers) -> list[str]:
    """Return the names of the headers that a copy of the object `name` as a plain file would lose.

    The content type does not count if it is a store's default, or follows from the name's extension.
    """
    implied_types = (_OCTETS, _S3_DEFAULT_TYPE, of_file(name)["content-type"])
    return [header for header in sorted(headers) if header != "content-type" or headers[header] not in implied_types]


def differences(source: Headers, copy: Headers) -> list[str]:
    """Return a description of each header that differs between an object and its copy."""
    names = [name for name in sorted(source.keys() | copy.keys()) if source.get(name) != copy.get(name)]
    return [f"{name} is {_shown(copy.get(name))} instead of {_shown(source.get(name))}" for name in names]


def _shown(value: str | None) -> str:
    return "absent" if value is None else repr(value)
