"""Rejects what Loggos leaves out of S3. Only listed parameters and headers pass, so that no feature is accepted and ignored."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from loggos.files.s3.errors import S3Error
from loggos.files.s3.signatures import AUTH_PARAMETERS, V2_SIGNED_PARAMETERS

USER_METADATA: Final = "x-amz-meta-"
_CONDITIONS: Final = ("if-match", "if-none-match", "if-unmodified-since", "content-range")
_ALWAYS: Final = frozenset({
    *AUTH_PARAMETERS, "x-id", "x-amz-user-agent", "x-amz-api-version", "x-amz-content-sha256", "x-amz-decoded-content-length",
    "x-amz-trailer", "x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm", "x-amz-checksum-mode", "x-amz-checksum-type",
    "x-amz-checksum-crc32", "x-amz-checksum-crc32c", "x-amz-checksum-crc64nvme", "x-amz-checksum-sha1", "x-amz-checksum-sha256",
    # These permit something, and ask for nothing.
    "x-amz-te", "x-amz-request-payer", "x-amz-bypass-governance-retention",
})  # fmt: skip
_DEFAULTS: Final = {  # values that ask for what Loggos does anyway
    "x-amz-acl": ("", "private", "bucket-owner-full-control"),
    "x-amz-storage-class": ("", "standard"),
    "x-amz-object-ownership": ("bucketownerenforced",),
    "x-amz-bucket-object-lock-enabled": ("false",),
    "x-amz-tagging": ("",),
    "x-amz-tagging-directive": ("copy", "replace"),
    "versionid": ("null",),
}
_LATER_SUBRESOURCES: Final = ("annotation", "legal-hold", "part", "retention")  # of an object, which version 2 does not sign


def not_implemented(feature: str) -> S3Error:
    """Return the error for a feature that Loggos leaves out."""
    return S3Error(501, "NotImplemented", f"{feature} is not supported by Loggos: leave it out (see docs/reference/s3.md)")


def _is_harmless(name: str, value: str) -> bool:
    return name in _ALWAYS or name.startswith(USER_METADATA) or value.lower() in _DEFAULTS.get(name, ())


def added_to_link(parameters: Mapping[str, str]) -> set[str]:
    """Return the parameters of a download that are not S3's, such as ?v=2 or ?1700000000. A bare word may be a subresource."""
    names = [name for name, value in parameters.items() if value or not name[:1].isalpha()]
    return {name for name in names if not V2_SIGNED_PARAMETERS.fullmatch(name) and name not in _LATER_SUBRESOURCES}


def check_parameters(parameters: Mapping[str, str], accepted: Collection[str]) -> None:
    """Raise S3Error for a query parameter, such as a subresource, that the operation would ignore."""
    for name, value in parameters.items():
        if name not in accepted and not _is_harmless(name.lower(), value):
            raise not_implemented(f"The parameter ?{name:.64} of this request")


def check_headers(headers: Mapping[str, str], accepted: Collection[str]) -> None:
    """Raise S3Error for a header of S3, or a condition, that the operation would ignore."""
    for name, value in headers.items():
        if (name.startswith("x-amz-") or name in _CONDITIONS) and name not in accepted and not _is_harmless(name, value):
            raise not_implemented(f"{name}: {value:.64}" if name in _DEFAULTS else f"The header {name:.64} of this request")
