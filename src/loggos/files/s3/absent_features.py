"""The S3 operations on features that Loggos leaves out. Each responds as Amazon S3 does while the feature is off.

Turning a feature off, or deleting its configuration, succeeds and stores nothing. Turning it on gets 501.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from loggos.files.http import HttpResponse
from loggos.files.s3 import documents
from loggos.files.s3.call import NO_CONTENT, Route, Routes, S3Call
from loggos.files.s3.documents import document
from loggos.files.s3.errors import S3Error
from loggos.files.s3.unsupported import not_implemented
from loggos.security.grants import Operation

_READ: Final = (Operation.READ,)
_WRITE: Final = (Operation.WRITE,)
_ALTER: Final = (Operation.ALTER,)
# The next three tables are keyed by subresource, the query parameter that selects a feature, as in `GET /bucket?versioning`. Each
# row begins with the feature's name in S3's operations, such as "Versioning" in GetBucketVersioning.

# Features whose GET returns a document that says "off". A row continues with the document's root element and its values.
_SWITCHES: Final[dict[str, tuple[str, str, dict[str, str]]]] = {
    "abac": ("Abac", "AbacStatus", {"Status": "Disabled"}),
    "accelerate": ("AccelerateConfiguration", "AccelerateConfiguration", {}),
    "default-storage-class": ("DefaultStorageClass", "DefaultStorageClassConfiguration", {"DefaultStorageClass": "STANDARD"}),
    "logging": ("Logging", "BucketLoggingStatus", {}),
    "notification": ("NotificationConfiguration", "NotificationConfiguration", {}),
    "requestPayment": ("RequestPayment", "RequestPaymentConfiguration", {"Payer": "BucketOwner"}),
    "versioning": ("Versioning", "VersioningConfiguration", {}),
}
# Features whose GET fails with 404 while they are off. A row continues with the error code.
_CONFIGURATIONS: Final = {
    "encryption": ("Encryption", "ServerSideEncryptionConfigurationNotFoundError"),
    "metadataConfiguration": ("MetadataConfiguration", "MetadataConfigurationNotFound"),
    "metadataTable": ("MetadataTableConfiguration", "MetadataTableConfigurationNotFound"),
    "replication": ("Replication", "ReplicationConfigurationNotFoundError"),
    "website": ("Website", "NoSuchWebsiteConfiguration"),
}
# Features with a list of configurations, which is always empty. A row continues with the listing's root element.
_COLLECTIONS: Final = {
    "analytics": ("Analytics", "ListBucketAnalyticsConfigurationResult"),
    "intelligent-tiering": ("IntelligentTiering", "ListBucketIntelligentTieringConfigurationsOutput"),
    "inventory": ("Inventory", "ListInventoryConfigurationsResult"),
    "metrics": ("Metrics", "ListMetricsConfigurationsResult"),
}
# The values of each element of a request's document that mean "off".
_OFF: Final = {
    "Status": ("Suspended", "Disabled", "OFF"),
    "MfaDelete": ("Disabled",),
    "Payer": ("BucketOwner",),
    "DefaultStorageClass": ("STANDARD",),
}


async def respond(response: HttpResponse, call: S3Call) -> HttpResponse:
    """Return a fixed response, if the request's bucket or object exists."""
    if call.key:
        await call.store.stat(call.who.by, call.bucket, call.key)
    else:
        await call.store.bucket(call.who.by, call.bucket)
    return response


async def _fail(call: S3Call, code: str, status: int = 404, reason: str = "The configuration does not exist") -> HttpResponse:
    """Raise the S3Error of a feature that is off, unless the request's bucket or object is missing, which is reported first."""
    await respond(NO_CONTENT, call)
    raise S3Error(status, code, f"{reason}, because Loggos does not support that feature", BucketName=call.bucket)


async def _list_or_get(listing: HttpResponse, selector: str, code: str, call: S3Call) -> HttpResponse:
    """Return an empty listing, or fail with `code` if the parameter `selector` asks for one of its items."""
    if selector in call.parameters:
        return await _fail(call, code)
    return await respond(listing, call)


async def _turn_off(root: str, call: S3Call) -> HttpResponse:
    """Accept a document with the root element `root` if all its settings turn the feature off. Otherwise raise S3Error."""
    for setting in await documents.read(call.body, root, _OFF):
        if (value := (setting.text or "").strip()) not in _OFF[setting.tag]:
            raise not_implemented(f"{root} with the {setting.tag} {value!r:.64}")
    return await respond(HttpResponse(), call)


_delete: Final = partial(respond, NO_CONTENT)
_no_lock: Final = partial(_fail, code="InvalidRequest", status=400, reason="Bucket is missing Object Lock Configuration")
_not_archived: Final = partial(_fail, code="InvalidObjectState", status=403, reason="The object is not archived")
_annotations: Final = partial(
    _list_or_get, document("ListObjectAnnotationsOutput", AnnotationCount=0), "annotationName", "NoSuchAnnotation"
)


def _bucket_routes() -> Iterator[tuple[str, Route]]:
    """Yield the routes for the three tables of features, each after the method and the subresource that select it."""
    for subresource, (name, root, values) in _SWITCHES.items():
        yield f"GET /bucket?{subresource}", Route(f"GetBucket{name}", partial(respond, document(root, **values)))
        yield f"PUT /bucket?{subresource}", Route(f"PutBucket{name}", partial(_turn_off, root), _ALTER)
    for subresource, (name, code) in _CONFIGURATIONS.items():
        yield f"GET /bucket?{subresource}", Route(f"GetBucket{name}", partial(_fail, code=code))
        yield f"DELETE /bucket?{subresource}", Route(f"DeleteBucket{name}", _delete, _ALTER)
    for subresource, (name, root) in _COLLECTIONS.items():
        handler = partial(_list_or_get, document(root, IsTruncated=False), "id", "NoSuchConfiguration")
        yield f"GET /bucket?{subresource}", Route(f"ListBucket{name}Configurations", handler)
        yield f"DELETE /bucket?{subresource}", Route(f"DeleteBucket{name}Configuration", _delete, _ALTER)


ROUTES: Routes = {
    **dict(_bucket_routes()),
    "GET /bucket?object-lock": Route("GetObjectLockConfiguration", partial(_fail, code="ObjectLockConfigurationNotFoundError")),
    "GET /bucket/key?retention": Route("GetObjectRetention", _no_lock, _READ),
    "GET /bucket/key?legal-hold": Route("GetObjectLegalHold", _no_lock, _READ),
    "PUT /bucket/key?legal-hold": Route("PutObjectLegalHold", partial(_turn_off, "LegalHold"), _WRITE),
    "GET /bucket/key?annotation": Route("ListObjectAnnotations", _annotations, _READ),
    "DELETE /bucket/key?annotation": Route("DeleteObjectAnnotation", _delete, _WRITE),
    "POST /bucket/key?restore": Route("RestoreObject", _not_archived, _WRITE),
}
