"""Routes by path, the separation of hosts, trusted balancers, clients that leave, and the access log."""

import asyncio
import os
from ipaddress import ip_network

import pytest

from loggos.planner.observe.accesslog import is_access_log
from loggos.protocols.service_watch import Replica, ServiceListing
from loggos.proxy.access_log import AccessLog
from loggos.proxy.bodies import BadMessageError
from loggos.proxy.forwarding import read_origin
from loggos.proxy.paths import longest_prefix
from tests.proxy.rig import GET, OK, with_proxy
from tests.proxy.test_failures import status_of
from tests.waiting import async_wait_for

PREFIXES = (b"/api/v2", b"", b"/api")
BALANCERS = (ip_network("10.0.0.0/8"), ip_network("127.0.0.2"))


def test_the_longest_prefix_of_whole_segments_wins():
    for prefix, targets in {
        b"": b"/ /apiary /API /x/api /x?/../api /.well-known/a *",
        b"/api": b"/api /api/ /api?a /api/v22 /api/a%2Fb /api//a /api/a..b",
        b"/api/v2": b"/api/v2 /api/v2/a;b",
    }.items():
        assert {longest_prefix(target, PREFIXES) for target in targets.split()} == {prefix}


def test_no_spelling_of_a_path_crosses_routes():
    for target in rb"/api/../a /a/../api /api/%2e%2E/a /api/..%2fa /api/..;/a /api/..\a /./api //api /%61pi /api%2Fv2".split():
        with pytest.raises(BadMessageError):
            longest_prefix(target, PREFIXES)


@with_proxy()
async def test_a_host_never_falls_through_to_another_application(rig):
    other = ServiceListing("other.web", (Replica(await rig.replica()),), ("*", "*.org", "*/a"), application="other")
    api = ServiceListing("shop.api", (Replica(await rig.replica()),), ("shop.org/api",), application="shop")
    rig.proxy.router.update([other, api, ServiceListing("blog.web", application="blog", reserved=("blog.org",))])
    for url, status in (b"shop.org/a", 404), (b"shop.org/api/../a", 400), (b"blog.org/a", 503), (b"BLOG.org.:80/", 503):
        assert await status_of(await rig.client(b"GET http://%b HTTP/1.0\r\n\r\n" % url)) == status
    await rig.client(b"GET /api/a%20b HTTP/1.1\r\nHost: shop.org\r\n\r\n")
    replica = await rig.accept()
    assert (replica.address, replica.received.split()[1]) == (api.replicas[0].address, b"/api/a%20b")
    rig.proxy.router.update([ServiceListing("shop.web", (), ("shop.org",), application="shop")])
    assert rig.proxy.router.find(b"blog.org") is None


@with_proxy()
async def test_a_lost_replica_whose_port_was_reused_gets_no_request(rig):
    address = await rig.replica()
    lost = ServiceListing("shop", (Replica(address, 9, is_silent=True),), ("shop",))
    rig.proxy.router.update([lost, ServiceListing("other", (Replica(address, 7, is_published=False),))])
    assert await status_of(await rig.client(GET)) == 503


@pytest.mark.parametrize(
    ("held", "address", "scheme"),
    [
        ({}, b"10.0.0.1", b"http"),
        ({b"x-forwarded-for": b"192.0.2.6, 192.0.2.1:80,10.1.1.1", b"x-real-ip": b"192.0.2.6"}, b"192.0.2.1", b"http"),
        ({b"x-forwarded-for": b'192.0.2.6, "a b'}, b"10.0.0.1", b"http"),
        ({b"x-real-ip": b"192.0.2.1", b"x-forwarded-proto": b"https"}, b"192.0.2.1", b"https"),
        ({b"forwarded": b'for=192.0.2.6;proto=http, For="[2001:db8::1]:1";proto=https'}, b"2001:db8::1", b"https"),
        ({b"forwarded": b"for=192.0.2.6;proto=https", b"x-forwarded-for": b"192.0.2.1"}, b"192.0.2.1", b"http"),
    ],
)
def test_the_client_is_the_last_address_that_is_not_trusted(held, address, scheme):
    origin = read_origin(held, b"10.0.0.1", b"http", b"shop", BALANCERS)
    assert origin.address == address
    assert origin.lines.endswith(b"X-Forwarded-Proto: %b\r\nX-Real-IP: %b\r\n" % (scheme, address))


@with_proxy(trusted=BALANCERS)
async def test_only_a_peer_in_a_trusted_network_is_believed(rig):
    await rig.serve()
    request = GET[:-2] + b"X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-Proto: https\r\n\r\n"
    for peer, chain, scheme in ("127.0.0.2", b"192.0.2.1, 127.0.0.2", b"https"), ("127.0.0.1", b"127.0.0.1", b"http"):
        await rig.client(request, local_addr=(peer, 0))
        replica = await rig.accept()
        assert b"For: %b\r\nX-Forwarded-Host: shop\r\nX-Forwarded-Proto: %b\r\n" % (chain, scheme) in replica.received


@pytest.mark.parametrize("start", [b"", OK[:-1]])
@with_proxy(half_closed_s=0.01)
async def test_a_client_that_leaves_cancels_its_request(rig, start):
    client, replica = await rig.forwarded(GET)
    replica.send(start)
    await client.expect(start)
    client.close()
    assert await replica.rest() == b""
    assert (rig.proxy.router.busy(), rig.proxy.router.traffic()["api"].errors) == (set(), 0)


@with_proxy()
async def test_a_service_has_its_own_timeout(rig):
    rig.proxy.router.update([ServiceListing("api", (Replica(await rig.replica()),), ("shop",), silence_ms=20)])
    assert await status_of(await rig.client(GET)) == 504


@with_proxy()
async def test_the_access_log_escapes_paths_and_omits_queries(rig, tmp_path):
    with (path := tmp_path / "log").open("wb") as file:
        rig.proxy.access_log = AccessLog(file.fileno())
        _, replica = await rig.forwarded(GET.replace(b"/", b'/a"\\b?token=secret', 1) + b"\x1b[2J\r\n\r\n")
        replica.send(OK)
        await async_wait_for(lambda: path.read_text().count("\n") == 2)
    served, refused = lines = path.read_text().splitlines()
    assert rf'] "GET /a\x22\x5cb HTTP/1.1" 200 2 host=shop service=api replica={replica.address} rt=' in served
    assert refused.endswith('] "-" 400 0 host=- service=- replica=- rt=0.000 id=-')
    assert is_access_log(lines)


@with_proxy()
async def test_a_stuck_output_drops_lines_and_says_how_many(rig):
    reading, writing = os.pipe()
    log = AccessLog(writing)
    for _ in range(10_000):
        log.add(b"::1", (b"GET", b"a" * 500, b""), b"", 200, 0, b"-", "-", 0, b"")
    with os.fdopen(reading, "rb") as pipe:
        output = asyncio.ensure_future(asyncio.to_thread(pipe.readlines))
        await async_wait_for(lambda: log._written_bytes == log._queued_bytes)
        log.close()
        await asyncio.to_thread(log._thread.join)
        os.close(writing)
        *lines, note = await output
    assert note.startswith(b"# %d lines" % (10_000 - len(lines)))
