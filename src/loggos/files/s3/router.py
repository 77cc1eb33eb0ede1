"""The S3 server. It finds the operation of a request, admits the request, and turns errors into documents."""

from __future__ import annotations

import logging
import re
from collections import Counter, defaultdict
from copy import copy
from typing import Final

from msgspec.structs import replace

from loggos.base.errors import ClientError, FrameError, InternalError
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.http import ClientDisconnected, HttpRequest, HttpResponse
from loggos.files.objects.keys import bucket_path, object_path
from loggos.files.objects.store import ObjectStore
from loggos.files.s3 import (
    absent_features,
    acls,
    bucket_operations,
    checksums,
    copy_operations,
    cors,
    http_headers,
    lifecycle_operations,
    list_operations,
    multipart_operations,
    other_sites,
    public_operations,
    public_reads,
    read_operations,
    tag_operations,
    unsupported,
    write_operations,
)
from loggos.files.s3.body import Body, open_body
from loggos.files.s3.call import (
    WRITES,
    Route,
    Routes,
    S3Call,
)
from loggos.files.s3.documents import document
from loggos.files.s3.errors import S3Error, translate
from loggos.files.s3.forms import read_form
from loggos.files.s3.sign_in import S3Authenticator
from loggos.files.s3.signatures import NotSignedError, access_denied
from loggos.files.s3.virtual_hosts import VirtualHosts, fits_path_style
from loggos.files.service import FileService
from loggos.node.metrics import Histogram
from loggos.node.origin_check import OriginCheck, configured_names
from loggos.security.grants import Operation

logger = logging.getLogger(__name__)

ROUTES: Final[Routes] = {
    **bucket_operations.ROUTES, **list_operations.ROUTES, **read_operations.ROUTES, **write_operations.ROUTES,
    **copy_operations.ROUTES, **multipart_operations.ROUTES,
    **absent_features.ROUTES, **public_operations.ROUTES, **tag_operations.ROUTES, **lifecycle_operations.ROUTES,
}  # fmt: skip
_MEDIA: Final = re.compile(r"(?:audio|video)/[a-z0-9.-]+(?:;[^,]*)?")  # A browser uses the last of several types.
_PDF: Final = re.compile(r"application/pdf *(?:;[^,]*)?", re.IGNORECASE)


def _sandbox(content_type: str) -> str:
    """Return the header that denies a page scripts and an origin, so that it cannot use the console's or a site's cookies.

    Audio and video keep their origin, because the page in which Chromium plays them requests the file again. Safari shows no
    PDF in a sandbox. A PDF is never taken for a page, because every response also has `X-Content-Type-Options: nosniff`.
    """
    if _PDF.fullmatch(content_type):
        policy = "script-src 'none'; form-action 'none'"
    elif _MEDIA.fullmatch(content_type):
        policy = "sandbox allow-same-origin"
    else:
        policy = "sandbox"
    return f"Content-Security-Policy: {policy}\r\n"


def _find_route(call: S3Call) -> Route:
    """Return a request's operation. Raises S3Error if it is not supported."""
    if call.key:
        name = f"{call.request.method} /bucket/key"
    elif call.bucket:
        name = f"{call.request.method} /bucket"
    else:
        name = f"{call.request.method} /"
    subresources = [each for each in call.parameters if f"{name}?{each}" in ROUTES and " " not in each]
    name += "".join([f"?{each}" for each in subresources]) + (" copy" if copy_operations.SOURCE in call.headers else "")
    if (route := ROUTES.get(name)) is None:
        raise unsupported.not_implemented(f"The operation {name:.100}")
    if call.parameters:
        unsupported.check_parameters(call.request.method, call.key, call.parameters, (*subresources, *route.accepts))
    return route


def _open_body(call: S3Call, route: Route) -> Body:
    # The checksum headers of a completion describe the object, and not the request's body.
    headers = checksums.without_checksums(call.headers) if route.handler is multipart_operations.complete else call.headers
    return open_body(call.request, headers, call.who.payload_hash, call.who.chunks)


class S3Server:
    """Serves S3 on one node. `calls` counts requests by operation, and `errors` counts errors by code."""

    def __init__(self, files: FileService) -> None:
        self._files = files
        self._store = ObjectStore(files)
        self._clock = files.env.clock
        self._origins = OriginCheck(files.context.config)
        self.virtual_hosts = VirtualHosts(configured_names(files.context.config))
        self._serial = 0
        self.authenticator = S3Authenticator(files)
        self.calls = Counter[str]()
        self.errors = Counter[str]()
        self.durations = defaultdict[str, Histogram](Histogram)
        self.is_stopping = False

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Return the response to a request, which may be an error."""
        self._serial += 1
        request_id = f"{self._files.node}-{self._serial}"
        headers = f"x-amz-request-id: {request_id}\r\nVary: Origin\r\n"
        try:
            if not self._files.has_joined.is_set():
                await self._files.wait_until_joined()
            call = S3Call(self._store, request)
            if suspect := self.virtual_hosts.below_own_name(request.headers):
                if not self._has_bucket(suspect.bucket):
                    await self._files.read_barrier()  # The bucket may just have been created through another node.
                if suspect.is_confirmed(call.bucket, self._has_bucket) or not fits_path_style(call):
                    call = S3Call(self._store, request, suspect.bucket)
            if request.method == "OPTIONS":
                response = await self._preflight(call)
            else:
                if "origin" in request.headers:
                    method = request.headers.get("access-control-request-method", request.method)  # No script can set it.
                    headers += await self._cors_headers(call, method)
                response = await self._serve(call, _find_route(call))
        except S3Error as error:
            response = self._reject(self._with_addressing_advice(error, request), request_id)
        except FilesError as error:
            response = self._reject(translate(error, request.headers), request_id)
        except (FrameError, ClientDisconnected) as error:
            request.closes = True
            reason = str(error) or "The body was cut off, so nothing was stored: send it again"
            response = self._reject(S3Error(400, "IncompleteBody", reason), request_id)
        except (ClientError, InternalError):
            raise
        except Exception:  # A request must not crash the process. Its query may hold a signature, and is not logged.
            logger.exception("S3 request %s failed: %s %.200r", request_id, request.method, request.target.partition("?")[0])
            response = self._reject(S3Error(500, "InternalError", "Internal error: report it with this node's log"), request_id)
        date = http_headers.date(self._clock.wall_ms() // 1000)
        return replace(response, headers=f"Date: {date}\r\n{headers}{_sandbox(response.content_type)}{response.headers}")

    def _with_addressing_advice(self, error: S3Error, request: HttpRequest) -> S3Error:
        """Explain the errors that a bucket in an unknown host name causes before sign-in, without revealing whether it exists."""
        suspects = self.virtual_hosts.suspects(request.headers)
        if not suspects or error.code not in ("NotImplemented", "SignatureDoesNotMatch"):
            return error
        if self.virtual_hosts.below_own_name(request.headers):
            return error
        if error.code == "NotImplemented" and request.target.partition("?")[0] == "/":  # an operation on a bucket, without one
            return suspects[0].error()
        return S3Error(error.status, error.code, f"{error.reason}. {suspects[0].error().reason}", **error.details)

    async def _check_addressing(self, call: S3Call) -> None:
        """Raise S3Error if a request that was read in path style may name its bucket in the host name."""
        if call.host_bucket:
            return
        if call.who.is_proxied_task:  # Its endpoint is its `bucket_url`, which is in no node's configuration.
            return
        if suspects := self.virtual_hosts.suspects(call.request.headers):
            await self._files.read_barrier()  # The bucket may just have been created through another node.
            for suspect in suspects:
                if suspect.is_confirmed(call.bucket, self._has_bucket):
                    raise suspect.error()

    def _has_bucket(self, name: str) -> bool:
        return self._files.machine.tree.resolve([name]).node is not None

    def _reject(self, error: S3Error, request_id: str) -> HttpResponse:
        self.errors[error.code] += 1
        response = document("Error", Code=error.code, Message=error.reason, **error.details, RequestId=request_id)
        headers = f"Content-Range: bytes */{error.details['ActualObjectSize']}\r\n" if error.status == 416 else ""
        return replace(response, status=error.status, headers=headers)

    async def _serve(self, call: S3Call, route: Route) -> HttpResponse:
        if self.is_stopping:
            raise FilesError(ErrorKind.RETRY, f"Node {self._files.node} is stopping: use another node")
        self.calls[route.name] += 1
        began_s = self._clock.monotonic()
        try:
            unsupported.check_headers(call.request.method, call.headers, route.accepts)
            if route.handler is write_operations.post_object:
                await self._open_form(call)
            else:
                call.who = await self.authenticator.authenticate(call.request, call.bucket, call.host_bucket)
                if call.request.method in ("PUT", "POST"):
                    call.body = _open_body(call, route)
            await self._check_addressing(call)
            if not call.who.is_verified:
                await self._check_origin(call)
            elif public_reads.lacks_own_right(call, route):
                response = await self._serve_anyone(call, route)
                if response:
                    return response
            return await _authorize_and_run(call, route)
        except NotSignedError:
            if (response := await self._serve_anyone(call, route)) is None:
                raise
            return response
        finally:
            self.durations[route.name].observe(self._clock.monotonic() - began_s)

    async def _serve_anyone(self, call: S3Call, route: Route) -> HttpResponse | None:
        call = copy(call)
        call.who = self.authenticator.anyone(call.request)
        return await public_reads.serve(call, route)

    async def _open_form(self, call: S3Call) -> None:
        """Admit a browser's form. Its fields replace the request's headers, which nothing has signed."""
        if unsigned := ", ".join([name for name in call.headers if name.startswith("x-amz-")]):
            raise access_denied(f"A form does not sign these headers: {unsigned:.200}. Send them as fields")
        form = await read_form(call.request)
        call.who = await self.authenticator.authenticate_form(call.request, form.fields, call.bucket)
        form.check_policy(call.bucket, self._clock.wall_ms() / 1000)
        call.key = form.fields["key"]
        call.headers = form.headers()
        unsupported.check_headers("POST", call.headers, acls.HEADERS)
        call.body = Body(call.request, call.headers, None, form)
        call.body.compute("MD5")
        call.body.add(form.feed(form.rest))

    async def _check_origin(self, call: S3Call) -> None:
        """Keep other sites from a request that needs no secret, except from the objects that are offered to them."""
        headers = call.request.headers
        host = headers.get("host", "")
        # A bucket's name is as safe as its endpoint's, unless that is one label, which may be a top-level domain.
        if call.host_bucket:
            endpoint = host[len(call.host_bucket) + 1 :]
            if "." in endpoint.partition(":")[0].rstrip("."):
                host = endpoint
        if reason := self._origins.rejection_reason(host, None, None):
            raise access_denied(reason)
        is_other_site = self._origins.rejection_reason(host, headers.get("origin"), headers.get("sec-fetch-site"))
        if is_other_site and not await other_sites.is_admitted(call):
            raise access_denied(f"Without security, S3 rejects requests from the pages of other sites: {other_sites.ADVICE}")

    async def _cors_headers(self, call: S3Call, method: str) -> str:
        await self._files.read_barrier()
        return cors.allowing_headers(self._store.cors(call.bucket), method, call.request.headers)

    async def _preflight(self, call: S3Call) -> HttpResponse:
        if not call.bucket:
            return HttpResponse()  # a probe of the port
        self.calls["Preflight"] += 1
        method = call.headers.get("access-control-request-method")
        if "origin" not in call.headers or not method:
            raise S3Error(400, "BadRequest", "The preflight is incomplete: send Origin and Access-Control-Request-Method")
        if not (headers := await self._cors_headers(call, method)):
            raise S3Error(403, "AccessForbidden", "No CORS rule of the bucket allows this request: add one with PutBucketCors")
        return HttpResponse(headers=headers)


async def _authorize_and_run(call: S3Call, route: Route) -> HttpResponse:
    if call.key:
        path = object_path(call.bucket, call.key)
    elif call.bucket:
        is_new = route.name == "CreateBucket"
        path = bucket_path(call.bucket, is_new)
    else:
        path = "/"
    cannot_overwrite = route.rights == WRITES and call.headers.get("if-none-match") == "*"
    if cannot_overwrite:
        await call.who.require(route.name, path, Operation.CREATE)
    elif route.rights:
        await call.who.require(route.name, path, *route.rights)
    elif call.bucket:
        await call.who.require_visible(route.name, path)
    try:
        if expected := call.headers.get("x-amz-expected-bucket-owner"):
            await call.check_owner(call.bucket, expected)
        response = await route.handler(call)
        if route.name in lifecycle_operations.ANNOUNCING:
            expiration = lifecycle_operations.expiration_header(call)
            if expiration:
                return replace(response, headers=response.headers + expiration)
        return response
    except FilesError as error:
        if error.kind is ErrorKind.ACCESS_DENIED:
            call.who.record_denial(route.name, path)
        raise
