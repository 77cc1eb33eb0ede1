"""Rejects a parameter or header if ignoring it would change what is stored, or drop a protection. All others are ignored."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from functools import lru_cache
from typing import Final

from loggos.files.s3.errors import S3Error

USER_METADATA: Final = "x-amz-meta-"
_READS: Final = ("GET", "HEAD")
_CONDITIONS: Final = ("if-match", "if-none-match", "if-unmodified-since", "content-range")
_SIGNIFICANT_HEADER: Final = re.compile(
    r"x-amz-(?:acl|grant-|object-ownership|copy-source|rename-source|write-offset|loggos-(?!lock(?:-token)?$)"
    r"|checksum-(?!(?:algorithm|mode|type|crc32c?|crc64nvme|sha1|sha256)$)|(?!meta-).*(?:encryption|object-lock|\bif-))"
)
# These select another operation. Signature Version 2 signs a name with `=` or `&` like the parameters that it spells.
_OF_DOWNLOADS: Final = (
    "acl|annotation|attributes|legal-hold|partNumber|retention|tagging|torrent|uploadId|uploads|response-.*[=&].*"
)
_DOWNLOAD_SUBRESOURCE: Final = re.compile(_OF_DOWNLOADS, re.IGNORECASE | re.DOTALL)
_SUBRESOURCE: Final = re.compile(
    f"{_OF_DOWNLOADS}|abac|accelerate|analytics|append|cors|delete|encryption|events|intelligent-tiering|inventory|lifecycle"
    "|list-type|location|logging|metadataConfiguration|metadata.*Table|metrics|notification|object-lock|ownershipControls"
    "|policy|policyStatus|publicAccessBlock|renameObject|replication.*|requestPayment|restore|select|session|versioning|versions"
    "|website|default-storage-class|part",
    re.IGNORECASE | re.DOTALL,
)
STORAGE_CLASS: Final = "x-amz-storage-class"
_STORAGE_CLASSES: Final = (  # They select a price at Amazon. Every object is stored and reported as STANDARD.
    "", "STANDARD", "REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER", "GLACIER_IR",
    "DEEP_ARCHIVE",
)  # fmt: skip
_DEFAULTS: Final = {  # values that ask for what Loggos does anyway
    "x-amz-acl": ("", "private", "bucket-owner-full-control"),
    "x-amz-object-lock-legal-hold": ("off",),
    "x-amz-object-lock-event-hold": ("off",),
    "x-amz-server-side-encryption": ("",),
    "x-amz-server-side-encryption-bucket-key-enabled": ("false",),
    "x-amz-object-ownership": ("bucketownerenforced",),
    "x-amz-bucket-object-lock-enabled": ("false",),
}


def not_implemented(feature: str) -> S3Error:
    """Return the error for a feature that Loggos leaves out."""
    return S3Error(501, "NotImplemented", f"{feature} is not supported by Loggos: leave it out (see docs/reference/s3.md)")


def check_version(version: str) -> None:
    """Raise S3Error unless this names the only version that an object has."""
    if version.lower() not in ("", "null"):
        raise S3Error(400, "InvalidArgument", "Invalid version id specified: Loggos keeps no versions, so leave it out")


def check_parameters(method: str, key: str, parameters: Mapping[str, str], accepted: Collection[str]) -> None:
    """Raise S3Error for a parameter that asks for another operation. In a write, any word without a value may do that."""
    subresources = _DOWNLOAD_SUBRESOURCE if key and method in _READS else _SUBRESOURCE
    for name, value in parameters.items():
        if name.lower() == "versionid":
            check_version(value)
        elif name not in accepted:
            is_bare_word = not value and name[:1].isalpha() and name != "x-id"
            if subresources.fullmatch(name) or (is_bare_word and method not in _READS):
                raise not_implemented(f"The parameter ?{name:.64} of this {method} request")


@lru_cache(64)
def _is_significant(header: str) -> bool:
    return _SIGNIFICANT_HEADER.match(header) is not None


def check_headers(method: str, headers: Mapping[str, str], accepted: Collection[str]) -> None:
    """Raise S3Error for a header that must not be ignored, unless the operation reads it."""
    for name, value in headers.items():
        is_significant = _is_significant(name) or (name in _CONDITIONS and method not in _READS)
        if is_significant and name not in accepted and value.lower() not in _DEFAULTS.get(name, ()):
            raise not_implemented(f"{name}: {value:.64}" if name in _DEFAULTS else f"The header {name:.64} of this request")
    if headers.get(STORAGE_CLASS, "").upper() not in _STORAGE_CLASSES:
        raise S3Error(400, "InvalidStorageClass", f"The storage class {headers[STORAGE_CLASS]:.64} is unknown: use STANDARD")
