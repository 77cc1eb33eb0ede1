"""A service with a password, and one that search engines should not index."""

import re
from base64 import b64encode

import pytest
from msgspec.structs import replace

from loggos.protocols.service_watch import Replica, ServiceListing
from loggos.protocols.site_password import NOBODY, password_digest
from tests.proxy.rig import GET, OK, with_proxy

DIGEST = password_digest("shop", "sés:ame\n".encode())


def basic(text):
    return b"Authorization: Basic " + b64encode(text.encode())


def get(*lines):
    return GET[:-2] + b"".join(line + b"\r\n" for line in lines) + b"\r\n"


def lock(rig, address, digest=DIGEST):
    listing = ServiceListing("shop.web", (Replica(address),), (), application="shop", reserved=("shop",))
    rig.proxy.router.update([replace(listing, password=digest, locked_routes=("shop",), is_unindexed=True)])


async def head_for(rig, request):
    return await (await rig.client(request)).until()


@pytest.mark.parametrize(
    "line",
    [
        b"Accept: */*",
        basic("ann:wrong"),
        basic("sés:ame"),
        b"Authorization: Basic !",
        b"Authorization: Bearer " + DIGEST.encode(),
        b"Cookie: loggos-password=" + DIGEST.encode(),
    ],
)
@with_proxy()
async def test_a_stranger_is_asked_for_the_password_and_reaches_no_replica(rig, line):
    lock(rig, await rig.replica())
    head = await head_for(rig, get(line))
    assert head.startswith(b"HTTP/1.1 401 ") and b"WWW-Authenticate: Basic " in head and b"X-Robots-Tag: noindex" in head
    assert rig.accepted.empty()


@with_proxy()
async def test_the_password_is_exchanged_for_a_cookie_that_ends_with_it(rig):
    address = await rig.replica()
    lock(rig, address)
    client = await rig.client(get(basic("anyone:sés:ame")))
    replica = await rig.accept()
    assert b"Authorization" not in replica.received
    replica.send(OK)
    head = await client.until(b"\r\n\r\nok")
    assert b"Cache-Control: private" in head and b"X-Robots-Tag: noindex" in head
    cookie = b"Cookie: a=b; " + re.search(rb"Set-Cookie: ([^;]+); Path=/; HttpOnly", head)[1]

    client.send(get(cookie, b"Authorization: Bearer own"))
    assert b"Authorization: Bearer own" in await replica.until()
    replica.send(OK)
    assert b"Set-Cookie" not in await client.until()

    lock(rig, address, password_digest("shop", b"another"))
    assert b" 401 " in await head_for(rig, get(cookie))


@with_proxy()
async def test_no_shared_cache_may_keep_a_response(rig):
    lock(rig, await rig.replica())
    client = await rig.client(get(basic("ann:sés:ame")))
    shared = b"cache-control: Public, s-maxage=60, max-age=9\r\nCDN-Cache-Control: max-age=60\r\nX-Accel-Expires: 60\r\nContent"
    (await rig.accept()).send(OK.replace(b"Content", shared))
    assert re.findall(rb"(?i).*(?:cache|expires).*", await client.until()) == [b"Cache-Control: private, max-age=9\r"]


@with_proxy()
async def test_nobody_is_admitted_while_the_secret_is_missing_or_empty(rig):
    lock(rig, await rig.replica(), password_digest("shop", b"\n"))
    for password in "", NOBODY:
        assert b" 401 " in await head_for(rig, get(basic(f"ann:{password}")))


@with_proxy()
async def test_a_public_service_may_be_indexed(rig):
    client, replica = await rig.forwarded(GET)
    replica.send(OK)
    assert b"X-Robots-Tag" not in await client.until()
