"""The S3 operations on buckets and their settings."""

from __future__ import annotations

from functools import partial
from typing import Final

from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.namespace.object_metadata import OWNERSHIP
from loggos.files.objects.settings import set_bucket_setting
from loggos.files.s3 import (
    acls,
    cors,
    documents,
)
from loggos.files.s3.absent_features import respond
from loggos.files.s3.call import (
    NO_CONTENT,
    Route,
    Routes,
    S3Call,
    number,
)
from loggos.files.s3.documents import document, element, owner, timestamp
from loggos.files.s3.errors import S3Error
from loggos.files.s3.public_operations import OWNERSHIP_HEADER, settings_at_creation
from loggos.security.grants import Operation

_REGION: Final = "us-east-1"  # which clients assume by default


async def list_buckets(call: S3Call) -> HttpResponse:
    """ListBuckets: list those that the user may see."""
    prefix = call.parameters.get("prefix")
    after = call.parameters.get("continuation-token", "")
    buckets = await call.store.buckets(call.who.by, call.who.grants)
    found = [bucket for bucket in buckets if bucket.name > after and bucket.name.startswith(prefix or "")]
    page = found[: number(call.parameters, "max-buckets", 0) or None]
    entries = [element("Bucket", Name=name, CreationDate=timestamp(created_ms)) async for name, created_ms in paced(page)]
    token = page[-1].name if len(page) < len(found) else None
    children = (owner(call.who.by.user), element("Buckets", *entries))
    return document("ListAllMyBucketsResult", *children, Prefix=prefix, ContinuationToken=token)


async def create(call: S3Call) -> HttpResponse:
    """CreateBucket. Every region's name means this cluster. As in us-east-1, the owner may repeat the request."""
    await documents.read(call.body, "CreateBucketConfiguration", ("LocationConstraint",))
    settings = await settings_at_creation(call)
    try:
        await call.store.create_bucket(call.who.by, call.bucket)
    except FilesError as error:
        if error.kind is not ErrorKind.BUCKET_OWNED:
            raise
        settings.pop(OWNERSHIP, None)  # Changing that of an existing bucket needs further rights.
    for name, value in settings.items():
        await set_bucket_setting(call.store, call.who.by, call.bucket, name, value)
    return HttpResponse(headers=f"Location: /{call.bucket}\r\n")


async def delete(call: S3Call) -> HttpResponse:
    """DeleteBucket: delete an empty bucket."""
    await call.store.delete_bucket(call.who.by, call.bucket, call.who.grants)
    return NO_CONTENT


async def get_cors(call: S3Call) -> HttpResponse:
    """GetBucketCors: return the rules."""
    await call.store.bucket(call.who.by, call.bucket)
    if not (rules := cors.decode(call.store.cors(call.bucket))):
        raise S3Error(404, "NoSuchCORSConfiguration", f"The bucket {call.bucket} has no CORS rules")
    return document("CORSConfiguration", *[rule.to_xml() for rule in rules])


async def put_cors(call: S3Call) -> HttpResponse:
    """PutBucketCors: replace the rules."""
    await call.store.set_cors(call.who.by, call.bucket, await cors.read_rules(call.body))
    return HttpResponse()


async def delete_cors(call: S3Call) -> HttpResponse:
    """DeleteBucketCors: remove the rules."""
    await call.store.set_cors(call.who.by, call.bucket, b"")
    return NO_CONTENT


ROUTES: Routes = {
    "GET /": Route("ListBuckets", list_buckets, (), ("prefix", "continuation-token", "max-buckets")),
    "PUT /bucket": Route("CreateBucket", create, (Operation.CREATE,), (*acls.HEADERS, OWNERSHIP_HEADER)),
    "DELETE /bucket": Route("DeleteBucket", delete, (Operation.DELETE,)),
    "HEAD /bucket": Route("HeadBucket", partial(respond, HttpResponse(headers=f"x-amz-bucket-region: {_REGION}\r\n"))),
    "GET /bucket?location": Route("GetBucketLocation", partial(respond, document("LocationConstraint"))),
    "GET /bucket?cors": Route("GetBucketCors", get_cors),
    "PUT /bucket?cors": Route("PutBucketCors", put_cors, (Operation.ALTER,)),
    "DELETE /bucket?cors": Route("DeleteBucketCors", delete_cors, (Operation.ALTER,)),
}
