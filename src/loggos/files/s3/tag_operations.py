"""The S3 operations on the tags of objects and buckets."""

from __future__ import annotations

from typing import Final

from loggos.files.http import HttpResponse
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.lifecycle import Tags, decode_tags, tags_in
from loggos.files.objects import settings
from loggos.files.s3 import documents, tags
from loggos.files.s3.call import NO_CONTENT, Route, Routes, S3Call
from loggos.files.s3.documents import document, element
from loggos.files.s3.errors import S3Error
from loggos.security.grants import Operation

_BYTES_MAX: Final = 256 << 10  # 50 of the longest tags, with every character escaped


def _document(tag_set: Tags) -> HttpResponse:
    return document("Tagging", element("TagSet", *[element("Tag", Key=key, Value=value) for key, value in tag_set]))


async def _requested(call: S3Call, count_max: int) -> str:
    """Return the tags in the request's body as they are stored, or "" if the request deletes them."""
    if call.request.method == "DELETE":
        return ""
    return tags.from_document(await documents.read(call.body, "Tagging", *tags.LEVELS, bytes_max=_BYTES_MAX), count_max)


async def get_for_object(call: S3Call) -> HttpResponse:
    """GetObjectTagging: return the tags, which may be none."""
    return _document(tags_in((await call.store.stat(call.who.by, call.bucket, call.key)).stored_headers))


async def set_for_object(call: S3Call) -> HttpResponse:
    """PutObjectTagging and DeleteObjectTagging: replace all tags. The object keeps its ETag and its age."""
    value = await _requested(call, tags.OBJECT_TAGS_MAX)
    await settings.set_object_header(call.store, call.who.by, call.bucket, call.key, stored.TAGS_HEADER, value)
    return NO_CONTENT if call.request.method == "DELETE" else HttpResponse()


async def get_for_bucket(call: S3Call) -> HttpResponse:
    """GetBucketTagging: return the tags."""
    if not (value := await settings.bucket_setting(call.store, call.who.by, call.bucket, stored.BUCKET_TAGS)):
        raise S3Error(404, "NoSuchTagSet", f"The bucket {call.bucket} has no tags")
    return _document(decode_tags(value.decode()))


async def set_for_bucket(call: S3Call) -> HttpResponse:
    """PutBucketTagging and DeleteBucketTagging: replace all tags."""
    value = await _requested(call, tags.BUCKET_TAGS_MAX)
    await settings.set_bucket_setting(call.store, call.who.by, call.bucket, stored.BUCKET_TAGS, value.encode())
    return NO_CONTENT if call.request.method == "DELETE" else HttpResponse()


ROUTES: Routes = {
    "GET /bucket/key?tagging": Route("GetObjectTagging", get_for_object, (Operation.READ,)),
    "PUT /bucket/key?tagging": Route("PutObjectTagging", set_for_object, (Operation.WRITE,)),
    "DELETE /bucket/key?tagging": Route("DeleteObjectTagging", set_for_object, (Operation.WRITE,)),
    "GET /bucket?tagging": Route("GetBucketTagging", get_for_bucket),
    "PUT /bucket?tagging": Route("PutBucketTagging", set_for_bucket, (Operation.ALTER,)),
    "DELETE /bucket?tagging": Route("DeleteBucketTagging", set_for_bucket, (Operation.ALTER,)),
}
