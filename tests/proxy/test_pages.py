"""An application's maintenance page, and its page for the proxy's own errors."""

import json

import pytest

from loggos.protocols.service_watch import Replica, ServiceListing, SitePages
from loggos.proxy.https import Certificates, HttpsGate
from tests.proxy.rig import OK, with_proxy
from tests.proxy.test_https import deliver, self_signed

CLOSED = SitePages(is_in_maintenance=True, maintenance="<p>Zurück um 3</p>")
ERROR = SitePages(error="<p>Sorry</p>")


def serve(rig, pages, *addresses, others=()):
    web = ServiceListing("shop.web", tuple(map(Replica, addresses)), ("shop.test", "*.shop.test"), application="shop")
    stopped = ServiceListing("shop.admin", application="shop", reserved=("admin.test",))
    rig.proxy.router.update([web, stopped, ServiceListing("shop.", application="shop", pages=pages), *others])


async def fetch(rig, host="shop.test", method="GET", path="/", fields=""):
    client = await rig.client(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{fields}\r\n".encode())
    return tuple((await client.rest()).decode().split("\r\n\r\n", 1))


async def is_forwarded(rig, host, path="/"):
    client = await rig.client(f"GET {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
    (await rig.accept()).send(OK.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
    return (await client.until()).startswith(b"HTTP/1.1 200")


@with_proxy()
async def test_every_host_of_the_application_gets_its_page_and_nothing_is_counted(rig):
    address = await rig.replica()
    other = ServiceListing("wiki.web", (Replica(address),), ("wiki.shop.test",), application="wiki")
    bucket = ServiceListing("files", (Replica(address),), bucket="uploads", bucket_hosts=("shop.test",))
    serve(rig, CLOSED, address, others=[other, bucket])
    for host in "shop.test", "SHOP.test.:8000", "a.shop.test", "admin.test":
        head, body = await fetch(rig, host, "POST", "/orders", "Content-Length: 9\r\n")
        assert head.startswith("HTTP/1.1 503 ") and body == CLOSED.maintenance
        assert {"Retry-After: 60", "Cache-Control: no-store", f"Content-Length: {len(body.encode())}"} <= set(head.split("\r\n"))
    assert await fetch(rig, method="HEAD") == (head, "")
    assert rig.accepted.empty() and not rig.proxy.router.traffic()["shop.web"].requests
    assert await is_forwarded(rig, "wiki.shop.test") and await is_forwarded(rig, "shop.test", "/uploads/key")
    assert " 404 " in (await fetch(rig, "unknown.test"))[0]
    serve(rig, None, address)
    assert await is_forwarded(rig, "shop.test")


@with_proxy()
async def test_a_client_that_asks_for_json_gets_no_html(rig):
    serve(rig, SitePages(is_in_maintenance=True))
    assert "<h1>" in (await fetch(rig, fields="Accept: text/html, application/json\r\n"))[1]
    assert "maintenance" in json.loads((await fetch(rig, fields="accept: Application/JSON, */*\r\n"))[1])["error"]
    serve(rig, ERROR)
    assert (await fetch(rig, fields="Accept: application/json\r\n"))[1].startswith("loggos proxy: ")


@with_proxy()
async def test_a_challenge_is_answered_during_maintenance(rig, tmp_path):
    deliver(tmp_path, self_signed("shop.test"))
    rig.proxy.https_gate = HttpsGate(Certificates([], tmp_path), 80, 443, redirects=False)
    serve(rig, CLOSED)
    assert (await fetch(rig, path="/.well-known/acme-challenge/token"))[1] == "token.thumbprint"
    assert (await fetch(rig, path="/.well-known/acme-challenge/other"))[1] == CLOSED.maintenance


@pytest.mark.parametrize(("fault", "status"), [("no replica", 503), ("stopped", 503), ("garbage", 502), ("silence", 504)])
@with_proxy()
async def test_the_error_page_keeps_the_status(rig, fault, status):
    serve(rig, ERROR, *([] if fault == "no replica" else [await rig.replica()]))
    if fault == "silence":
        rig.proxy.router.find(b"shop.test").silence_s = 0.05
    client = await rig.client(b"GET / HTTP/1.1\r\nHost: %b\r\n\r\n" % (b"admin.test" if fault == "stopped" else b"shop.test"))
    if fault == "garbage":
        (await rig.accept()).send(b"nonsense\r\n\r\n")
    response = (await client.rest()).decode()
    assert response.startswith(f"HTTP/1.1 {status} ") and response.endswith(f"\r\n\r\n{ERROR.error}") and "no-store" in response


@with_proxy(body_bytes_max=1)
async def test_a_mistake_of_the_client_and_a_response_of_the_application_are_not_replaced(rig):
    serve(rig, ERROR, await rig.replica())
    assert "max_body" in (await fetch(rig, method="POST", fields="Content-Length: 9\r\n"))[1]
    client = await rig.client(b"GET / HTTP/1.1\r\nHost: shop.test\r\nConnection: close\r\n\r\n")
    (await rig.accept()).send(OK.replace(b"200 OK", b"503 Busy"))
    assert (await client.rest()).endswith(b"\r\n\r\nok")
    serve(rig, ERROR)
    assert (await fetch(rig, method="HEAD"))[1] == ""
