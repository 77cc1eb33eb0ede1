"""Requests over HTTP/2: what replicas and clients get, flow control, the stop, and each limit."""

import asyncio
import gc
import os

import pytest
from h2.settings import SettingCodes
from hpack import Encoder
from hyperframe.frame import (
    ContinuationFrame,
    DataFrame,
    HeadersFrame,
    PingFrame,
    RstStreamFrame,
    SettingsFrame,
    WindowUpdateFrame,
)

from loggos.protocols.service_watch import Replica
from loggos.proxy.client import Client
from loggos.proxy.http2.frames import ErrorCode
from tests.proxy.http2_client import connect, fields_of
from tests.proxy.rig import GET, OK, with_proxy, without_marks
from tests.waiting import async_wait_for

EVENTS = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n8\r\ndata:1\n\n\r\n"
BLOCK = Encoder().encode([(*each, True) for each in fields_of()])


def sized(body):
    return b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


async def served(rig, folder, replicas=1):
    await rig.serve(replicas)
    return await connect(rig, folder)


async def assert_works(rig, client):
    stream = client.request(fields_of("GET", "/next"))
    replica = await rig.accept()
    assert replica.received.startswith(b"GET /next ")
    replica.send(sized(b"ok"))
    assert (await client.reply(stream)).body == b"ok"


@with_proxy()
async def test_a_replica_gets_http_1_1_and_the_request_is_counted(rig, tmp_path):
    client = await served(rig, tmp_path)
    stream = client.request(fields_of("QUERY2", "/a?b", ("cookie", "a=1"), ("x-forwarded-for", "1.1.1.1"), ("cookie", "b=2")))
    replica = await rig.accept()
    assert without_marks(replica.received) == (
        b"QUERY2 /a?b HTTP/1.1\r\nHost: shop\r\ncookie: a=1; b=2\r\nVia: 2.0 loggos\r\n"
        b"X-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Host: shop\r\nX-Forwarded-Proto: https\r\n\r\n"
    )
    replica.send(b"HTTP/1.1 103 Early\r\nLink: x\r\n\r\nHTTP/1.1 201 OK\r\nEmpty:\r\nLong: %b \r\n\r\nok" % (b"x" * 20_000))
    replica.close()
    reply = await client.reply(stream)
    assert reply.interim == [{":status": "103", "link": "x"}]
    assert (reply.fields, reply.body) == ({":status": "201", "empty": "", "long": "x" * 20_000}, b"ok")
    assert [each.succeeded for each in rig.proxy.router.upstreams()] == [1]


@pytest.mark.parametrize("has_length", [True, False])
@pytest.mark.parametrize("is_buffered", [True, False])
@with_proxy()
async def test_bodies_above_the_windows_arrive_whole(rig, has_length, is_buffered, tmp_path):
    client = await served(rig, tmp_path)
    rig.proxy.router.find(b"shop").buffers_uploads = is_buffered
    body = b"x" * 1_500_000 + b"END"
    stream = client.request(fields_of("POST", "/", *[("content-length", str(len(body)))] * has_length), ends=False)
    sending = asyncio.create_task(client.upload(stream, body))
    replica = await rig.accept()
    received = b""
    while not received.endswith(b"END" if has_length or is_buffered else b"\r\n0\r\n\r\n"):
        received += await replica.reader.read(1 << 20)
    await sending
    assert received.count(b"x") == 1_500_000
    assert (b"Content-Length: 1500003" in replica.received) == (has_length or is_buffered)
    replica.send(sized(download := os.urandom(500_000)))
    assert (await client.reply(stream)).body == download


@with_proxy(body_bytes_max=10)
async def test_an_error_of_the_proxy_ends_only_its_stream_and_stops_the_upload(rig, tmp_path):
    client = await served(rig, tmp_path)
    stream = client.request(fields_of("POST", "/", ("expect", "100-continue")), ends=False)
    reply = client.replies[stream]
    await client.until(lambda: reply.interim)
    await client.upload(stream, bytes(11), ends=False)
    await client.until(lambda: reply.reset is not None)
    assert (reply.status, reply.is_complete, reply.reset) == (413, True, ErrorCode.NO_ERROR)
    await assert_works(rig, client)


@with_proxy()
async def test_a_request_is_retried_and_a_broken_response_is_reset(rig, tmp_path):
    rig.route(rig.refusing(), await rig.replica())
    client = await connect(rig, tmp_path)
    for _ in range(2):
        stream = client.request()
        replica = await rig.accept()
        replica.send(EVENTS)
        replica.close()
        assert (await client.reply(stream)).reset == ErrorCode.INTERNAL_ERROR


@pytest.mark.parametrize(
    ("is_drained", "accept", "is_complete"),
    [(True, "text/event-stream", True), (False, "text/event-stream", False), (True, "*/*", False)],
)
@with_proxy()
async def test_only_an_event_source_on_a_drained_replica_ends_without_an_error(rig, is_drained, accept, is_complete, tmp_path):
    client = await served(rig, tmp_path)
    stream = client.request(fields_of("GET", "/", ("accept", accept)))
    replica = await rig.accept()
    replica.send(EVENTS)
    await client.until(lambda: client.replies[stream].body)
    rig.route(Replica(replica.address, is_published=False, is_draining=is_drained))
    assert rig.proxy.router.busy() == {replica.address}
    replica.close()
    assert (await client.reply(stream)).is_complete == is_complete


@pytest.mark.parametrize("how", ["reset", "close"])
@with_proxy()
async def test_a_client_that_leaves_cancels_its_request_and_leaves_no_garbage(rig, how, tmp_path):
    client = await served(rig, tmp_path)
    stream = client.request()
    replica = await rig.accept()
    if how == "reset":
        client.h2.reset_stream(stream)
        client.flush()
    else:
        client.peer.close()
    assert await replica.rest() == b""
    client.peer.close()
    await async_wait_for(lambda: not rig.proxy.connections)
    assert not [each for each in gc.get_objects() if Client in type(each).__mro__ and each.proxy is rig.proxy]


@with_proxy(buffers_responses=False)  # test_backlog.py has the bounds of a buffered response
async def test_a_stream_that_is_not_read_holds_little_delays_no_other_and_times_out(rig, tmp_path):
    client = await served(rig, tmp_path)
    client.stalled.add(stream := client.request())
    (await rig.accept()).send(sized(bytes(8_000_000)))
    (stalled,) = rig.proxy.streams
    await client.until(lambda: len(client.replies[stream].body) == 65_535)
    for _ in range(5):
        await assert_works(rig, client)
    assert stalled.held_bytes() < 700_000
    stalled.deadline_s = 0
    assert (await client.reply(stream)).reset == ErrorCode.INTERNAL_ERROR


@with_proxy(memory_bytes_max=2 << 20)
async def test_slow_streams_are_reset_for_memory_before_a_running_one_of_their_connection(rig, tmp_path):
    client = await served(rig, tmp_path)
    running = client.request()
    replica = await rig.accept()
    for _ in range(30):
        client.stalled.add(client.request())
        (await rig.accept()).send(sized(bytes(300_000)))
        await client.ping()
    await client.until(lambda: any(each.reset for each in client.replies.values()))
    replica.send(OK)
    assert (await client.reply(running)).body == b"ok"


@with_proxy()
async def test_a_request_is_served_during_a_download_that_fills_the_connection(rig, tmp_path):
    client = await served(rig, tmp_path)
    client.h2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
    streams = [client.request()]
    (await rig.accept()).send(sized(bytes(50_000_000)))
    (connection,) = rig.proxy.connections
    await async_wait_for(lambda: connection.is_blocked)
    streams.append(client.request())
    accepting = asyncio.create_task(rig.accept())
    accepting.add_done_callback(lambda task: task.result().send(OK))
    assert (await client.reply(streams[1])).body == b"ok"
    assert not client.replies[streams[0]].is_complete


@with_proxy(silence_s=0.02, idle_s=0.02)
async def test_a_silent_replica_gives_504_and_an_idle_connection_gets_goaway(rig, tmp_path):
    client = await served(rig, tmp_path)
    assert (await client.reply(client.request())).status == 504
    goaway = await client.last_goaway()
    assert (goaway.last_stream_id, goaway.error_code) == (1, ErrorCode.NO_ERROR)


@with_proxy()
async def test_a_stop_serves_the_running_requests_and_those_on_their_way(rig, tmp_path):
    client = await served(rig, tmp_path)
    running = client.request()
    replica = await rig.accept()
    stopping = asyncio.create_task(rig.proxy.stop())
    await client.until(lambda: client.goaways)
    assert client.goaways[0].last_stream_id == 2**31 - 1
    await assert_works(rig, client)
    replica.send(OK)
    assert (await client.reply(running)).body == b"ok"
    client.peer.close()
    await stopping


@with_proxy()
async def test_128_streams_run_at_once_and_a_further_one_is_refused(rig, tmp_path):
    client = await served(rig, tmp_path)
    streams = [client.request() for _ in range(129)]  # before the client has read the limit
    assert (await client.reply(streams.pop())).reset == ErrorCode.REFUSED_STREAM
    for replica in [await rig.accept() for _ in streams]:
        replica.send(OK)
    assert {(await client.reply(stream)).body for stream in streams} == {b"ok"}


@with_proxy(memory_bytes_max=80 << 20, busy_s=60)
async def test_visitors_begin_only_as_many_requests_as_the_memory_has_space_for_responses(rig, tmp_path):
    await rig.serve()
    for _ in range(3):
        client = await connect(rig, tmp_path)
        streams = [client.request() for _ in range(40)]
        await client.ping()
    client.h2.reset_stream(streams[0])
    await client.ping()
    assert [sum(map(bool, each.exchanges())) for each in rig.proxy.connections] == [32, 8, 6]


@pytest.mark.parametrize("sent_bytes", [5, 12])
@with_proxy(idle_s=600)
async def test_a_head_that_stops_within_a_frame_has_the_timeout_for_heads(rig, sent_bytes, tmp_path):
    client = await served(rig, tmp_path)
    await assert_works(rig, client)
    (connection,) = rig.proxy.connections
    idle_until_s = connection.deadline_s
    client.peer.send(opening(3).serialize()[:sent_bytes])
    await async_wait_for(connection._reader.held_bytes)
    assert connection.deadline_s < idle_until_s - 500


@with_proxy()
async def test_the_many_small_streams_of_one_client_are_reset_before_a_visitor_who_has_just_connected(rig, tmp_path):
    client = await served(rig, tmp_path)
    visitor = await rig.client(GET[:5])
    await async_wait_for(lambda: any(each.input for each in rig.proxy.connections))
    for _ in range(20):
        client.request(fields_of("POST"), ends=False)
    await client.ping()
    rig.proxy.budget._shed(sum(each.held_bytes() for each in rig.proxy.clients()) - 1)
    assert len(rig.proxy.streams) == 19
    visitor.send(GET[5:])
    await rig.accept()


@with_proxy(descriptors_max=4)
async def test_at_the_limit_on_open_files_idle_clients_make_space_and_no_replica_is_ejected(rig, tmp_path):
    idle = await rig.client()
    client = await served(rig, tmp_path)
    for _ in range(3):
        client.request()
        await rig.accept()
    assert await idle.rest() == b""
    assert b"too many open files" in (await client.reply(client.request())).body
    assert [(each.is_ejected, each.failed) for each in rig.proxy.router.upstreams()] == [(False, 0)]


MALFORMED = [
    fields_of("GET", "/", ("a", "b\r\nc: d")),
    fields_of("GET", "/", ("a", "b\nc")),
    fields_of("GET", "/", ("a: b", "c")),
    fields_of("GET", "/", ("Upper", "c")),
    fields_of("GET", "/ HTTP/1.1\r\nx: y"),
    fields_of("GET", "http://other/"),
    fields_of("GET", "/", ("host", "other")),
    fields_of("GET", "/", (":path", "/")),
    fields_of("GET", "/", ("transfer-encoding", "chunked")),
    fields_of("GET", "/", ("connection", "upgrade"), ("upgrade", "websocket")),
    fields_of("GET", "/", ("content-length", "5")),
    fields_of("GET", "/", ("content-length", "+0")),
    [("a", "b"), *fields_of()],
    fields_of()[1:],
]
BAD = [
    fields_of("GET /x", "/"),
    fields_of("GET", "/", ("a", "\0")),
    fields_of("GET", "/", *[("a", "x" * 1000)] * 33),
    fields_of("GET", "/", *[("a", "b")] * 201),
]


@with_proxy()
async def test_a_bad_request_reaches_no_replica_and_ends_only_its_stream(rig, tmp_path):
    client = await served(rig, tmp_path)
    for fields in MALFORMED:
        assert (await client.reply(client.request(fields))).reset == ErrorCode.PROTOCOL_ERROR, fields
    for fields in BAD:
        assert (await client.reply(client.request(fields))).status == 400
    for body in (b"12", b"1234"):
        stream = client.request(fields_of("POST", "/", ("content-length", "3")), ends=False)
        await client.upload(stream, body)
        assert (await client.reply(stream)).reset == ErrorCode.PROTOCOL_ERROR
    await assert_works(rig, client)


def opening(stream, block=BLOCK):
    return HeadersFrame(stream, block, flags=["END_HEADERS"])


CALM = ErrorCode.ENHANCE_YOUR_CALM
PAST_A_LIMIT = {
    "resets": (lambda: [each for n in range(1, 6000, 2) for each in (opening(n), RstStreamFrame(n))], CALM),
    "provoked resets": (
        lambda: [each for n in range(1, 6000, 2) for each in (opening(n), WindowUpdateFrame(n, 2**31 - 1))],
        CALM,
    ),
    "refused streams": (lambda: map(opening, range(1, 6000, 2)), CALM),
    "pings": (lambda: [PingFrame(0)] * 3000, CALM),
    "settings": (lambda: [SettingsFrame(0)] * 3000, CALM),
    "empty data": (lambda: [opening(1), *[DataFrame(1)] * 3000], CALM),
    "empty continuations": (lambda: [HeadersFrame(1), *[ContinuationFrame(1)] * 64], CALM),
    "long block": (lambda: [HeadersFrame(1), *[ContinuationFrame(1, bytes(16384))] * 5], CALM),
    "expanding block": (lambda: [opening(1, Encoder().encode([("a", "x" * 4000)] * 100))], ErrorCode.COMPRESSION_ERROR),
    "long frame": (lambda: [DataFrame(1, bytes(16385))], ErrorCode.FRAME_SIZE_ERROR),
    "even id": (lambda: [opening(2)], ErrorCode.PROTOCOL_ERROR),
}


@pytest.mark.parametrize("case", PAST_A_LIMIT)
@with_proxy()
async def test_input_past_a_limit_ends_its_connection_while_another_client_is_served(rig, case, tmp_path):
    frames, code = PAST_A_LIMIT[case]
    client = await served(rig, tmp_path)
    other, replica = await rig.client(GET), await rig.accept()
    client.peer.send(b"".join(frame.serialize() for frame in frames()))
    replica.send(OK)
    await other.expect(OK)
    assert (await client.last_goaway()).error_code == code
    assert sum(each.held_bytes() for each in rig.proxy.clients()) < 100_000


@with_proxy()
async def test_a_body_beyond_its_window_is_refused(rig, tmp_path):
    rig.route(rig.unresponsive())
    rig.proxy.router.find(b"shop").buffers_uploads = False
    client = await connect(rig, tmp_path)
    stream = client.request(fields_of("POST"), ends=False)
    client.peer.send(DataFrame(stream, bytes(16384)).serialize() * 80)
    assert (await client.reply(stream)).reset == ErrorCode.FLOW_CONTROL_ERROR


@with_proxy()
async def test_frames_of_extensions_are_ignored_whatever_they_contain(rig, tmp_path):
    """RFC 9113, section 5.5."""
    client = await served(rig, tmp_path)
    client.peer.send(b"".join(bytes([0, 0, 1, kind]) + bytes(6) for kind in range(10, 256)))
    client.h2.ping(bytes(8))
    client.flush()
    await client.until(lambda: client.goaways or client._pongs)
    assert not client.goaways
