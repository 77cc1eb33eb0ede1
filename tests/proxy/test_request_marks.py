"""A request's id and its time of arrival, and the streams of a trusted balancer."""

import re
import time
import uuid

import pytest

from loggos.protocols.service_watch import Replica, ServiceListing, SitePages
from loggos.proxy.access_log import AccessLog
from loggos.proxy.forwarding import EVERYONE
from loggos.proxy.heads import Request
from loggos.proxy.http2.connection import BUSY_MAX, STREAMS_MAX
from loggos.proxy.request_marks import mark_lines
from tests.proxy.http2_client import connect, fields_of
from tests.proxy.rig import GET, OK, with_proxy
from tests.proxy.test_pages import fetch, serve
from tests.waiting import async_wait_for


def request_with(lines):
    return Request(GET[:-2] + lines + b"\r\n")


def value_of(name, head):
    (value,) = re.findall(rb"(?im)^%b: (.*)\r$" % name, head)
    return value.decode()


def test_each_request_gets_a_uuid_of_its_own():
    ids = {Request(GET).id.decode() for _ in range(600)}
    assert len(ids) == 600
    assert all(str(uuid.UUID(each, version=4)) == each for each in ids)


def test_a_request_keeps_its_id_unless_that_is_unsafe():
    for kept in (b"7", b"Root=1-6789-abc", b"a" * 200):
        assert request_with(b"x-request-id: %b\r\n" % kept).id == kept
    for unsafe in (b"", b"a b", b"<b>", b'"', b"a\\", b"\xff", b"a" * 201, b"a\r\nX-Request-Id: b"):
        assert uuid.UUID(request_with(b"X-Request-Id: %b\r\n" % unsafe).id.decode())
    assert request_with(b"X_Request_Id: a\r\nX_Request-Start: 1\r\n").fields.lines == []


def test_only_a_trusted_balancer_names_the_start():
    def start(given, is_trusted):
        return value_of(b"X-Request-Start", mark_lines(b"7", {b"x-request-start": given}, 0.0, is_trusted))

    assert start(b"t=1.5", True) == "t=1.5" and start(b"1500", True) == "1500"
    assert re.fullmatch(r"t=\d{10}\.\d{3}", start(b"t=1.5", False))
    assert re.fullmatch(r"t=\d{10}\.\d{3}", start(b"soon", True))


@with_proxy()
async def test_an_error_names_the_id(rig):
    serve(rig, SitePages(error="<p>Quote {{request_id}}</p>"))
    head, body = await fetch(rig, fields="X-Request-Id: abc\r\n")
    assert "\r\nX-Request-Id: abc\r\n" in head and body == "<p>Quote abc</p>"
    head, body = await fetch(rig, "unknown.test")
    assert body.endswith(f"\nrequest id: {value_of(b'X-Request-Id', head.encode())}\n")


@pytest.mark.slow
@with_proxy(busy_s=60)
async def test_the_wait_of_a_stream_counts_in_the_log_the_objective_and_its_start(rig, tmp_path):
    rig.proxy.router.update([ServiceListing("api", (Replica(await rig.replica()),), ("shop",), latency_ms=90_000)])
    with (path := tmp_path / "log").open("wb") as file:
        rig.proxy.access_log = AccessLog(file.fileno())
        client = await connect(rig, tmp_path)
        for _ in range(BUSY_MAX):
            client.request()
        replica, *_ = [await rig.accept() for _ in range(BUSY_MAX)]
        late, left = (client.request(fields_of("GET", target)) for target in ("/late", "/left"))
        await client.ping()
        for stream in list(rig.proxy.streams)[BUSY_MAX:]:
            stream._arrived_s -= 100
        client.h2.reset_stream(left)
        await client.ping()
        replica.send(OK)
        head = await replica.until()
        assert float(value_of(b"X-Request-Start", head)[2:]) < time.time() - 99
        replica.send(OK)
        await client.reply(late)
        await async_wait_for(lambda: "/late" in path.read_text())
    assert re.search(rf"/late HTTP/2.0. 200 .* rt=1\d\d\.\d+ id={value_of(b'X-Request-Id', head)}\n", path.read_text())
    assert re.search(r"/left HTTP/2.0. 499 .* rt=1\d\d\.", path.read_text())
    assert rig.proxy.router.traffic()["api"].slow == 1


@pytest.mark.slow
@with_proxy(busy_s=60, trusted=EVERYONE, memory_bytes_max=80 << 20)
async def test_a_trusted_balancer_runs_all_the_streams_that_the_proxy_advertises(rig, tmp_path):
    await rig.serve()
    client = await connect(rig, tmp_path)
    for _ in range(STREAMS_MAX):
        client.request()
    await client.ping()
    assert client.h2.remote_settings.max_concurrent_streams == STREAMS_MAX
    await async_wait_for(lambda: all(stream.exchange for stream in rig.proxy.streams))
    assert len(rig.proxy.streams) == STREAMS_MAX
