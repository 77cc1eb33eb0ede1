"""What the proxy counts against an objective, and the probe through it."""

import asyncio
from time import monotonic

import pytest

from loggos.fleet.objectives.probes import probe
from loggos.fleet.objectives.standing import Counts
from loggos.fleet.specs.goal import Goal
from loggos.fleet.specs.workloads import ProxyTls
from loggos.protocols.service_watch import HANGING_S, Outcomes, Replica, ServiceListing
from loggos.proxy.https import Certificates, HttpsGate
from loggos.proxy.meter import Meter
from tests.proxy.rig import GET, OK, with_proxy
from tests.proxy.test_https import self_signed
from tests.waiting import async_wait_for

WEBSOCKET = b"Connection: upgrade\r\nUpgrade: websocket\r\n\r\n"


async def serve(rig, **settings):
    rig.proxy.router.update([ServiceListing("api", (Replica(await rig.replica()),), ("shop",), **settings)])


async def counted(rig):
    await async_wait_for(lambda: rig.proxy.router.traffic()["api"].requests)
    return rig.proxy.router.traffic()["api"]


@pytest.mark.parametrize(("status", "errors", "statuses"), [(404, 0, {}), (429, 0, {}), (503, 1, {503: 1}), (599, 1, {})])
@with_proxy()
async def test_errors_are_counted_by_status(rig, status, errors, statuses):
    _, replica = await rig.forwarded(GET)
    replica.send(OK.replace(b"200", b"%d" % status))
    traffic = await counted(rig)
    assert (traffic.errors, traffic.statuses, traffic.slow, traffic.is_timed) == (errors, statuses, 0, False)


@with_proxy()
async def test_a_late_response_is_slow(rig):
    await serve(rig, latency_ms=10)
    await rig.client(GET)
    replica = await rig.accept()
    await asyncio.sleep(0.03)
    replica.send(OK)
    traffic = await counted(rig)
    assert (traffic.slow, traffic.errors, traffic.is_timed) == (1, 0, True)


async def outlast(rig, began_s):
    """Set a latency that the time since `began_s` is within, however slow the machine is, and let more than that pass."""
    latency_ms = round(1000 * (monotonic() - began_s)) + 10
    rig.proxy.router.find(b"shop").meter.set_bound(latency_ms)
    await asyncio.sleep(2 * latency_ms / 1000)


@pytest.mark.parametrize(
    ("request_bytes", "start", "end"),
    [(GET, OK[:-1], b"k"), (GET, OK[:-1], None), (GET[:-2] + WEBSOCKET, b"HTTP/1.1 101 Switching\r\n" + WEBSOCKET, b"")],
    ids=["a download", "a stream that the client leaves", "a WebSocket"],
)
@with_proxy(half_closed_s=0.01)
async def test_only_the_start_of_a_response_is_timed(rig, request_bytes, start, end):
    began_s = monotonic()
    client, replica = await rig.forwarded(request_bytes)
    replica.send(start)
    await client.until()
    await outlast(rig, began_s)
    replica.send(end or b"")
    (client if end is None else replica).close()
    traffic = await counted(rig)
    assert (traffic.slow, traffic.abandoned, traffic.errors) == (0, 0, 0)


@pytest.mark.parametrize("streams_uploads", [False, True])
@with_proxy()
async def test_a_slow_upload_is_timed_from_its_end(rig, streams_uploads):
    await serve(rig, streams_uploads=streams_uploads)
    client = await rig.client(b"POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 4\r\n\r\nbo")
    await async_wait_for(lambda: any(each.exchange for each in rig.proxy.connections))
    await asyncio.sleep(0.1)
    (connection,) = rig.proxy.connections
    sent_s = monotonic()
    client.send(b"dy")
    await rig.accept(b"body")
    now_s = monotonic()
    assert 0 < connection.exchange.client_waited_s(now_s) <= now_s - sent_s


@with_proxy(half_closed_s=0.03)
async def test_a_client_that_gives_up_is_counted(rig):
    await serve(rig, latency_ms=10)
    client = await rig.client(GET)
    await rig.accept()
    client.close()
    assert (await counted(rig)).abandoned == 1


def test_without_a_latency_a_client_that_leaves_at_once_has_not_given_up():
    meter = Meter()
    for wait_s, is_answered in (0.1, False), (0.3, False), (5, False), (50, True):
        meter.waited(wait_s, is_answered=is_answered)
    assert (meter.traffic(0).abandoned, meter.traffic(0).left, meter.traffic(0).slow) == (1, 1, 0)


@with_proxy(half_closed_s=0.15)
async def test_a_client_that_leaves_within_the_latency_is_counted_apart(rig):
    await serve(rig, latency_ms=3_600_000)
    client = await rig.client(GET)
    await rig.accept()
    client.close()
    traffic = await counted(rig)
    assert (traffic.abandoned, traffic.left) == (0, 1)


def test_a_hanging_request_is_counted_once():
    meter = Meter()
    for waited_s in range(0, 3 * int(HANGING_S), 7):
        meter.count_hanging(1_000 + waited_s, [waited_s, 0])
    assert meter.traffic(0).hanging == 1


@pytest.mark.parametrize(
    ("status", "result"),
    [
        (200, (Counts(1), "")),
        (302, (Counts(), "status 302")),  # it may lead to a page that fails, or to one that reports the outage
        (404, (Counts(), "status 404")),
        (500, (Counts(1, 1, statuses={500: 1}), "status 500")),
    ],
)
@with_proxy()
async def test_a_probe_is_served_but_is_no_visitor(rig, status, result):
    (address,) = await rig.serve()
    probing = asyncio.create_task(probe(("127.0.0.1", rig.port), None, "shop", "/up?a=1", Goal()))
    replica = await rig.accept()
    assert replica.received.startswith(b"GET /up?a=1 HTTP/1.1\r\nHost: shop\r\n")
    replica.send(b"HTTP/1.1 103 Early Hints\r\n\r\n" + OK.replace(b"200", b"%d" % status))
    assert await probing == result
    traffic = rig.proxy.router.traffic()["api"]
    assert (traffic.requests, traffic.busy_us, traffic.replicas) == (0, 0, {address: Outcomes()})


@pytest.mark.parametrize("is_redirected", [True, False], ids=["redirect", "only HTTPS"])
@with_proxy()
async def test_a_probe_reaches_the_service_through_https(rig, tmp_path, is_redirected):
    (tmp_path / "pem").write_text(self_signed("shop"))
    certificates = Certificates([(tmp_path / "pem", None)], None)
    tls = ProxyTls(rig.port, await rig.proxy.listen("127.0.0.1", 0, certificates.context), redirects=True)
    rig.proxy.https_gate = HttpsGate(certificates, tls.http_port, tls.https_port, redirects=True)
    await rig.serve()
    probing = asyncio.create_task(probe(("127.0.0.1", rig.port if is_redirected else tls.https_port), tls, "shop", "/", Goal()))
    (await rig.accept()).send(OK.replace(b"200", b"503"))
    assert ((await probing)[1], rig.proxy.router.traffic()["api"].requests) == ("status 503", 0)


@pytest.mark.parametrize(
    "head",
    [
        GET[:-2] + b"X-Forwarded-For: 192.0.2.1\r\n",
        GET[:-2] + b"X-Real-IP: 192.0.2.1\r\n",
        GET[:-2] + b"Forwarded: for=192.0.2.1\r\n",
        GET[:-2].replace(b"HTTP/1.1", b"HTTP/1.0"),  # as nginx forwards it by default
        GET[:-2].replace(b"GET", b"DELETE"),
    ],
)
@with_proxy()
async def test_a_forwarded_request_cannot_pass_for_a_probe(rig, head):
    _, replica = await rig.forwarded(head + b"Loggos-Probe: 1\r\nConnection: close\r\n\r\n")
    replica.send(OK)
    assert (await counted(rig)).requests == 1


@with_proxy()
async def test_a_probe_fails_without_a_proxy(rig):
    port = int(rig.refusing().rpartition(":")[2])
    result = await probe(("127.0.0.1", port), None, "shop", "/", Goal())
    assert result == (Counts(1, errors=1), "no connection to the proxy (connection refused)")
