"""The reverse proxy's first stage, *route*: finds the service for a parsed request of HTTP/1.1 or HTTP/2.

The proxy may answer the request itself, with a redirect, a page or an error. Otherwise it creates an *exchange*, the object that
forwards the request to a replica and returns the response.

A *probe* is the node's own synthetic request, which is neither counted nor rate-limited. A client *is trusted* if it is a load
balancer whose X-Forwarded fields are accepted.
"""

from __future__ import annotations

from math import ceil
from typing import Final

from loggos.proxy.bodies import BadMessageError
from loggos.proxy.buckets import check_copy_source
from loggos.proxy.client import Client
from loggos.proxy.exchange import Exchange
from loggos.proxy.forwarding import read_origin
from loggos.proxy.heads import PROBE, Request
from loggos.proxy.https import redirect, whole_response
from loggos.proxy.password import CHALLENGE
from loggos.proxy.probes import ProbeExchange, may_be_probe
from loggos.proxy.routing import Service
from loggos.proxy.uploads import BufferedExchange

READY_PATH: Final = b"/.loggos/ready"  # the proxy's own health check for load balancers, which is answered for any host


def serve(client: Client, request: Request, now_s: float) -> None:
    """Begin the exchange for a request whose body starts in the client's input, or else respond. Raises BadMessageError."""
    is_probe = PROBE in request.fields.held and may_be_probe(request, client.peer, client.transport)
    service = _route(client, request)
    if service is None:
        return
    if service.rate_limit is not None and not is_probe:
        wait_s = service.rate_limit.wait_s(client.origin, now_s)
        if wait_s:
            _throttle(client, request, service, ceil(wait_s))
            return
    if service.password is not None and not service.password.admits(request):
        client.log(401, request, service.label)
        client.reject(401, "this site needs a password, with any user name", request, CHALLENGE)
        return
    client.deadline_s = now_s + service.silence_s
    if request.body is not None and _needs_buffer(client, request, service):
        client.exchange = BufferedExchange(client, request, service, now_s)
    elif is_probe:
        client.exchange = ProbeExchange(client, request, client.head_for(request), service, now_s)
    else:
        client.exchange = Exchange(client, request, client.head_for(request), service, now_s)
        if client.input and request.body is not None:  # so that a small request is sent in one piece
            client.input = client.exchange.body_received(client.input)
    client.exchange.begin(now_s)


def _route(client: Client, request: Request) -> Service | None:
    """Return the service for a request, or None after the proxy has responded to the request itself."""
    if request.target.startswith(READY_PATH):  # It is not logged, because a balancer asks every few seconds.
        status = b"503 Service Unavailable" if client.proxy.is_leaving else b"200 OK"
        client.respond(whole_response(request, status, b"Cache-Control: no-store"))
        return None
    if client.is_trusted:
        held = request.fields.held  # the header fields that the proxy interprets itself
        trusted = client.settings.trusted
        client.origin, client.forwarding = read_origin(held, client.peer, client.scheme, request.authority, trusted)
    gate = client.proxy.https_gate
    router = client.proxy.router
    # The proxy's own responses take precedence in this order: those about HTTPS, redirects to another host, and maintenance.
    response = gate.respond(request, client.scheme == b"https", client.is_trusted) if gate is not None else None
    if not response and router.redirects is not None:
        location = router.redirects.location(request, client.is_https)
        if location:
            response = redirect(request, location)
    if not response and router.pages.hosts:
        response = router.pages.maintenance(request)
    if response:
        _, status, _ = response.split(b" ", 2)
        client.log(int(status), request)
        client.respond(response)
        return None
    try:
        service = router.find(request.host, request.target)
        if service is None:
            raise BadMessageError("no service has a route for this host and path", 404)
        if service.bucket:  # The route exposes one S3 bucket, so an S3 copy must not name another bucket as its source.
            check_copy_source(request, service.bucket)
        if request.fields.size_bytes:
            service.check_size(request.fields.size_bytes)
    except BadMessageError as error:
        client.log(error.status, request)
        client.reject(error.status, str(error), request)
        return None
    return service


def _throttle(client: Client, request: Request, service: Service, wait_s: int) -> None:
    client.log(429, request, service.label)
    reason = f"this client has sent too many requests: try again in {wait_s} s"
    client.reject(429, reason, request, b"Retry-After: %d\r\n" % wait_s)


def _needs_buffer(client: Client, request: Request, service: Service) -> bool:
    """Return whether the proxy should receive the request's whole body before it occupies a replica.

    A service without a usable replica buffers nothing, so that the client gets its 503 before it has uploaded everything.
    """
    is_complete = request.fields.size_bytes is not None and request.fields.size_bytes <= len(client.input)
    return service.buffers_uploads and not is_complete and bool(service.usable)
