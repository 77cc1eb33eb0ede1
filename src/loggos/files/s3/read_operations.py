"""The S3 operations that read an object or its attributes."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from loggos.files.downloads import respond_with_range
from loggos.files.http import OCTETS, HttpResponse
from loggos.files.limits import PARTS_MAX
from loggos.files.namespace.object_metadata import TAGS_HEADER
from loggos.files.objects.store import ObjectInfo
from loggos.files.s3 import (
    checksums,
    documents,
    http_headers,
)
from loggos.files.s3.call import (
    Route,
    Routes,
    S3Call,
    number,
    page_size,
)
from loggos.files.s3.documents import document, element, fields
from loggos.files.s3.errors import S3Error
from loggos.files.s3.sign_in import ANYONE
from loggos.security.grants import Operation

_OVERRIDES: Final = {f"response-{name}": name for name in http_headers.STORED}
_NOT_MODIFIED_HEADERS: Final = ("ETag", "Last-Modified", "expires")  # RFC 9110, section 15.4.5


def _part(call: S3Call, info: ObjectInfo) -> tuple[tuple[int, int] | None, str]:
    """Return the range and the checksum of the part that a request names. An object that was uploaded whole is its only part."""
    if "range" in call.headers:
        raise S3Error(400, "InvalidRequest", "The request has both Range and partNumber: send one of them")
    parts = [(part.size, part.checksum) for part in info.parts] or [(info.size, info.checksum)]
    index = number(call.parameters, "partNumber", 0) - 1
    if not 0 <= index < PARTS_MAX:
        raise S3Error(400, "InvalidArgument", f"partNumber is invalid: use a number from 1 to {PARTS_MAX}")
    if index >= len(parts):
        raise S3Error(400, "InvalidPart", f"The object has no such part: use a number from 1 to {len(parts)}")
    start = sum([size for size, _ in parts[:index]])
    size, checksum = parts[index]
    return (start, start + size), checksum


def _select(call: S3Call, info: ObjectInfo, headers: dict[str, str]) -> tuple[int, int]:
    """Return the start and end of the requested bytes, and add the headers that describe them."""
    if "partNumber" in call.parameters:
        span, checksum = _part(call, info)
        if count := len(info.parts):
            headers["x-amz-mp-parts-count"] = str(count)
    else:
        span = http_headers.requested_range(call.headers, info.size, info.etag, info.modified_ms)
        checksum = "" if span else info.checksum  # Clients would compare it with the bytes of the range.
    if info.algorithm and checksum and call.headers.get("x-amz-checksum-mode", "").upper() == "ENABLED":
        headers[checksums.HEADERS[info.algorithm]] = checksum
        headers["x-amz-checksum-type"] = checksums.type_of(info.checksum)
    start, end = span or (0, info.size)
    if span and start < end:
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{info.size}"
    return start, end


async def get_object(call: S3Call) -> HttpResponse:
    """GetObject and HeadObject: return an object, a range of it, or one of its parts."""
    return await respond_with_object(call, await call.store.stat(call.who.by, call.bucket, call.key))


async def respond_with_object(call: S3Call, info: ObjectInfo) -> HttpResponse:
    """Return the response to GetObject or HeadObject for this version of the object."""
    headers = {"ETag": f'"{info.etag}"', "Last-Modified": http_headers.date(info.modified_ms // 1000), "Accept-Ranges": "bytes"}
    headers.update(info.headers)
    tags = dict(info.stored_headers).get(TAGS_HEADER)
    if tags and call.who.by is not ANYONE:
        headers["x-amz-tagging-count"] = str(tags.count("&") + 1)
    for name, value in call.parameters.items():
        if name in _OVERRIDES:
            headers[_OVERRIDES[name]] = http_headers.from_text(name, value)
    content_type = headers.pop("content-type", OCTETS)
    caching = headers.pop("cache-control", "")
    if not http_headers.check_conditions(call.headers, info.etag, info.modified_ms):
        headers = {name: headers[name] for name in _NOT_MODIFIED_HEADERS if name in headers}
        return HttpResponse(304, content_type=content_type, headers=http_headers.lines(headers), cache_control=caching)
    start, end = _select(call, info, headers)
    content = HttpResponse()
    if call.request.method == "GET":
        content = await respond_with_range(call.store.files, info.path, info.file, start, end)
    status = 206 if "Content-Range" in headers else 200
    return replace(
        content,
        status=status,
        content_type=content_type,
        headers=http_headers.lines(headers),
        size=end - start,
        cache_control=caching,
    )


def _object_parts(call: S3Call, info: ObjectInfo) -> str:
    if not (parts := info.parts):
        return ""
    after = number(call.headers, "x-amz-part-number-marker", 0)
    limit = page_size(call.headers, "x-amz-max-parts")
    later = [part for part in parts if part.number > after]
    page = documents.page_of_parts(after, limit, [part.number for part in later[:limit]], len(later) > limit)
    entries = [
        element("Part", documents.checksum(info.algorithm, part.checksum), PartNumber=part.number, Size=part.size)
        for part in later[:limit]
    ]
    return element("ObjectParts", page, *entries, PartsCount=len(parts))


async def get_attributes(call: S3Call) -> HttpResponse:
    """GetObjectAttributes: return the attributes that the request names."""
    info = await call.store.stat(call.who.by, call.bucket, call.key)
    checksum = documents.checksum(info.algorithm, info.checksum)
    attributes = {
        "ETag": fields(ETag=info.etag),
        "Checksum": checksum and element("Checksum", checksum, ChecksumType=checksums.type_of(info.checksum)),
        "ObjectParts": _object_parts(call, info),
        "StorageClass": fields(StorageClass="STANDARD"),
        "ObjectSize": fields(ObjectSize=info.size),
    }
    wanted = {name.strip() for name in call.headers.get("x-amz-object-attributes", "").split(",")}
    if not wanted.issubset(attributes):
        raise S3Error(400, "InvalidArgument", f"x-amz-object-attributes is invalid: name some of {', '.join(attributes)}")
    response = document("GetObjectAttributesResponse", *[text for name, text in attributes.items() if name in wanted])
    return replace(response, headers=f"Last-Modified: {http_headers.date(info.modified_ms // 1000)}\r\n")


_GET: Final = ("partNumber", *_OVERRIDES, *http_headers.CONDITIONS)
_ATTRIBUTES: Final = ("x-amz-object-attributes", "x-amz-max-parts", "x-amz-part-number-marker")
ROUTES: Routes = {
    "GET /bucket/key": Route("GetObject", get_object, (Operation.READ,), _GET),
    "HEAD /bucket/key": Route("HeadObject", get_object, (Operation.READ,), _GET),
    "GET /bucket/key?attributes": Route("GetObjectAttributes", get_attributes, (Operation.READ,), _ATTRIBUTES),
}
