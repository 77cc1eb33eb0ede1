"""The S3 operations that list a bucket's objects and unfinished uploads."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final
from urllib.parse import quote

from loggos.files.context import paced
from loggos.files.http import HttpResponse
from loggos.files.objects.listing import list_objects
from loggos.files.objects.multipart import MultipartUploads, UploadInfo
from loggos.files.s3 import (
    documents,
)
from loggos.files.s3.call import (
    Route,
    Routes,
    S3Call,
    page_size,
)
from loggos.files.s3.documents import document, element, fields, owner, timestamp
from loggos.files.s3.errors import S3Error

_FILTERS: Final = ("prefix", "delimiter", "encoding-type")


class _Listing:
    """What all listings share: the prefix, the delimiter, and how keys are encoded."""

    def __init__(self, call: S3Call) -> None:
        self._call = call
        self.prefix = call.parameters.get("prefix", "")
        self.delimiter = call.parameters.get("delimiter", "")
        self.next_after: str | None = None
        self.count = 0
        self._encoding = call.parameters.get("encoding-type")
        if self._encoding not in (None, "url"):
            raise S3Error(400, "InvalidArgument", "encoding-type is invalid: send `url`, or leave it out")

    def keys(self, **values: str | None) -> str:
        """Return elements that hold keys or parts of keys."""
        return fields(**{name: quote(value) if value and self._encoding else value for name, value in values.items()})

    def summary(self, prefixes: Sequence[str], is_truncated: bool) -> str:
        """Return the elements that every listing has."""
        filters = self.keys(Prefix=self.prefix, Delimiter=self.delimiter or None)
        common = [f"<CommonPrefixes>{self.keys(Prefix=prefix)}</CommonPrefixes>" for prefix in prefixes]
        return filters + fields(EncodingType=self._encoding, IsTruncated=is_truncated) + "".join(common)

    async def objects(self, after: str, tag: str = "Contents", extra: str = "", has_owners: bool = True) -> str:
        """Return a page of objects as XML, and set `count` and `next_after`."""
        call = self._call
        limit = page_size(call.parameters, "max-keys")
        page = await list_objects(
            call.store, call.who.by, call.who.grants, call.bucket, self.prefix, self.delimiter, after, limit
        )
        self.next_after = page.next_after
        self.count = len(page.objects) + len(page.prefixes)
        encode: Callable[[str], str] = quote if self._encoding else documents.escape
        entries = [
            f"<{tag}><Key>{encode(info.key)}</Key>{extra}<LastModified>{timestamp(info.modified_ms)}</LastModified>"
            f"<ETag>&quot;{info.etag}&quot;</ETag><Size>{info.size}</Size>{owner(info.owner) if has_owners else ''}"
            f"<StorageClass>STANDARD</StorageClass></{tag}>"
            async for info in paced(page.objects)
        ]
        summary = self.summary(page.prefixes, page.next_after is not None)
        return fields(Name=call.bucket, MaxKeys=limit) + summary + "".join(entries)


async def list_v1(call: S3Call) -> HttpResponse:
    """ListObjects: return the page after a marker."""
    listing = _Listing(call)
    marker = call.parameters.get("marker", "")
    page = await listing.objects(marker)
    return document("ListBucketResult", listing.keys(Marker=marker, NextMarker=listing.next_after), page)


async def list_v2(call: S3Call) -> HttpResponse:
    """ListObjectsV2. The token is the last key in hexadecimal, which every client passes on unchanged."""
    listing = _Listing(call)
    token = call.parameters.get("continuation-token")
    start = call.parameters.get("start-after")
    try:
        after = bytes.fromhex(token).decode() if token else start or ""
    except ValueError:
        raise S3Error(400, "InvalidArgument", "The continuation token is invalid: send that of the previous page") from None
    page = await listing.objects(after, has_owners=call.parameters.get("fetch-owner", "").lower() == "true")
    tokens = fields(ContinuationToken=token, NextContinuationToken=listing.next_after and listing.next_after.encode().hex())
    return document("ListBucketResult", tokens, listing.keys(StartAfter=start), page, KeyCount=listing.count)


async def list_versions(call: S3Call) -> HttpResponse:
    """ListObjectVersions. Each object has the one version `null`, as in a bucket that never had versioning."""
    listing = _Listing(call)
    marker = call.parameters.get("key-marker", "")
    page = await listing.objects(marker, "Version", fields(VersionId="null", IsLatest=True))
    markers = listing.keys(KeyMarker=marker, NextKeyMarker=listing.next_after)
    return document("ListVersionsResult", markers, page, VersionIdMarker="", NextVersionIdMarker=listing.next_after and "null")


def _upload_entry(listing: _Listing, upload: UploadInfo) -> str:
    children = (listing.keys(Key=upload.key), owner(upload.owner), owner(upload.owner, "Initiator"))
    return element("Upload", *children, UploadId=upload.id, Initiated=timestamp(upload.started_ms), StorageClass="STANDARD")


async def list_uploads(call: S3Call) -> HttpResponse:
    """ListMultipartUploads: return a page of the unfinished uploads."""
    listing = _Listing(call)
    key = call.parameters.get("key-marker", "")
    upload_id = call.parameters.get("upload-id-marker", "")
    limit = page_size(call.parameters, "max-uploads")
    page = await MultipartUploads(call.store).in_progress(
        call.who.by, call.who.grants, call.bucket, listing.prefix, listing.delimiter, key, upload_id, limit
    )
    next_key, next_id = page.next_after or (None, None)
    markers = listing.keys(KeyMarker=key, NextKeyMarker=next_key) + fields(UploadIdMarker=upload_id, NextUploadIdMarker=next_id)
    entries = [_upload_entry(listing, upload) async for upload in paced(page.uploads)]
    summary = listing.summary(page.prefixes, page.next_after is not None)
    return document("ListMultipartUploadsResult", markers, summary, *entries, Bucket=call.bucket, MaxUploads=limit)


_PAGED: Final = (*_FILTERS, "max-keys")
ROUTES: Routes = {
    "GET /bucket": Route("ListObjects", list_v1, (), (*_PAGED, "marker")),
    "GET /bucket?list-type": Route("ListObjectsV2", list_v2, (), (*_PAGED, "continuation-token", "start-after", "fetch-owner")),
    "GET /bucket?versions": Route("ListObjectVersions", list_versions, (), (*_PAGED, "key-marker", "version-id-marker")),
    "GET /bucket?uploads": Route(
        "ListMultipartUploads", list_uploads, (), (*_FILTERS, "max-uploads", "key-marker", "upload-id-marker")
    ),
}
