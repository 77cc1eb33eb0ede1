"""Serves S3 downloads and listings of what a bucket has made public, for example by a policy or an ACL.

The S3 server calls `serve` for an anonymous request, and for a signed one if `lacks_own_right` is true. A bucket's `Rules` say
which keys anyone may read, and which prefixes anyone may list. A *read barrier* waits until this node's state is up to date.
"""

from __future__ import annotations

from typing import Final

from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import HttpResponse
from loggos.files.objects import public
from loggos.files.objects.keys import bucket_path, is_bucket_name, object_path
from loggos.files.s3.call import Route, S3Call
from loggos.files.s3.errors import S3Error
from loggos.files.s3.read_operations import respond_with_object
from loggos.files.s3.sign_in import ANYONE
from loggos.security.grants import Operation

_DOWNLOADS: Final = ("GetObject", "HeadObject")
_LISTINGS: Final = ("ListObjects", "ListObjectsV2", "HeadBucket")
_OF_BUCKETS: Final = (*_LISTINGS, "GetBucketLocation")


def lacks_own_right(call: S3Call, route: Route) -> bool:
    """Return whether a signed request reads something that its user's grants neither allow nor deny.

    Such a request may fall back on public access. A user whom a grant explicitly denies may not.
    """
    grants = call.who.grants
    if grants is None or route.name not in (*_DOWNLOADS, *_OF_BUCKETS):
        return False
    path = object_path(call.bucket, call.key) if call.key else bucket_path(call.bucket)
    if route.name in _DOWNLOADS:
        return not grants.allows(Operation.READ, path) and not grants.denies(Operation.READ, path)
    return not grants.may_see(path) and not grants.denies(Operation.DESCRIBE, path)


def _current_rules(call: S3Call) -> dict[str, public.Rules]:
    directory = call.store.files.machine.tree.resolve([call.bucket]).node
    return {} if directory is None else public.rules_of(call.bucket, directory)


async def serve(call: S3Call, route: Route) -> HttpResponse | None:
    """Return the response, or None if the request asks for something that is not public, whether or not that exists."""
    if not is_bucket_name(call.bucket):
        return None
    try:
        if route.name in _DOWNLOADS:
            return await _download(call)
        if route.name in _OF_BUCKETS:
            return await _describe_bucket(call, route)
    except FilesError as error:
        # These errors are reported as "not public", because their messages would reveal paths and users to a stranger.
        if error.kind not in (ErrorKind.NO_BUCKET, ErrorKind.ACCESS_DENIED, ErrorKind.PATH):
            raise
    return None


async def _download(call: S3Call) -> HttpResponse | None:
    """Serve a public object. That a key is missing is revealed only if anyone may read that key, or list the bucket."""
    # Nothing is awaited between finding the object and reading the rules, so both are from one state, after a read barrier.
    try:
        info = await call.store.stat(ANYONE, call.bucket, call.key)
    except FilesError as error:
        rules = _current_rules(call)
        if error.kind is not ErrorKind.NO_KEY or public.may_read(rules, call.key) or public.may_list(rules, ""):
            raise
        return None
    if not public.may_read(_current_rules(call), call.key, info.stored_headers):
        return None
    # Parameters such as response-content-type would let anyone have an uploaded image served as a web page or a program.
    if any(name.startswith("response-") for name in call.parameters):
        raise S3Error(400, "InvalidRequest", "A public link cannot set the response's headers: use a presigned URL")
    return await respond_with_object(call, info)


async def _describe_bucket(call: S3Call, route: Route) -> HttpResponse | None:
    """Serve a listing if its prefix is public, or the location of a bucket with any public rules. Otherwise return None."""

    def is_allowed() -> bool:
        rules = _current_rules(call)
        return public.may_list(rules, call.parameters.get("prefix", "")) if route.name in _LISTINGS else bool(rules)

    await call.store.files.read_barrier()
    if not is_allowed():
        return None
    response = await route.handler(call)
    # The rules are checked again, because the page may hold keys that were written after the bucket became private.
    return response if is_allowed() else None
