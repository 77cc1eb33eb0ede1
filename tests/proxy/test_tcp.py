"""TCP routes, with raw sockets and with gRPC."""

import asyncio
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from queue import SimpleQueue

import grpc
import pytest

from loggos.protocols.service_watch import Replica, ServiceListing
from loggos.proxy.memory import BUFFER_FACTOR
from tests.proxy.rig import GET, OK, with_proxy
from tests.waiting import async_wait_for


def route(rig, port, *replicas):
    listed = tuple(Replica(each) if isinstance(each, str) else each for each in replicas)
    rig.proxy.router.update([ServiceListing("api", listed, (f"tcp:{port}",), "round_robin")])


async def opened(rig, *replicas):
    port = int(rig.refusing().partition(":")[2])  # which reserves it
    rig.proxy.tcp.start("127.0.0.1")
    route(rig, port, *replicas)
    await async_wait_for(lambda: port in rig.proxy.tcp.servers)
    return port


@pytest.mark.parametrize("order", [1, -1])
@with_proxy(half_closed_s=0, body_bytes_max=1)
async def test_each_direction_has_backpressure_and_ends_on_its_own(rig, order):
    client = await rig.client(port=await opened(rig, rig.refusing(), await rig.replica()))
    replica = await rig.accepted.get()
    first, second = (client, replica)[::order]
    first.send(b"hello")
    first.writer.write_eof()
    assert await second.rest() == b"hello"
    (connection,) = rig.proxy.connections
    source = connection.transport if second is client else connection.exchange.upstream.transport
    second.send(bytes(16 << 20))
    second.writer.write_eof()
    await async_wait_for(lambda: not source.is_reading())
    assert connection.held_bytes() / BUFFER_FACTOR < 1 << 20
    assert len(await first.reader.read()) == 16 << 20
    await async_wait_for(lambda: not rig.proxy.connections)
    traffic = rig.proxy.router.traffic()["api"]
    assert (traffic.requests, traffic.errors, rig.proxy.router.busy()) == (1, 0, set())


@with_proxy()
async def test_a_connection_holds_a_drain_and_outlasts_its_route(rig):
    port = await opened(rig, await rig.replica())
    client = await rig.client(GET, port=port)
    old = await rig.accept()
    draining = Replica(old.address, is_published=False)
    route(rig, port, draining, successor := await rig.replica())
    await rig.client(GET, port=port)
    assert (await rig.accept()).address == successor
    assert rig.proxy.router.find(b"shop") is None
    rig.proxy.router.update([ServiceListing("api", (draining,))])
    await async_wait_for(lambda: not rig.proxy.tcp.servers)
    old.send(OK)
    await client.expect(OK)
    assert old.address in rig.proxy.router.busy()


@with_proxy()
async def test_a_replica_may_speak_first(rig):
    """As the servers of gRPC, MySQL and SSH do. This one is polled, so it has spoken before the proxy's connect returns."""

    async def greet(listener):
        while True:
            with suppress(BlockingIOError), listener.accept()[0] as connection:
                return connection.sendall(b"hello")
            await asyncio.sleep(0)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        port = await opened(rig, f"127.0.0.1:{listener.getsockname()[1]}")
        client, _ = await asyncio.gather(rig.client(port=port), greet(listener))
        assert await client.reader.read() == b"hello"


@with_proxy(probe_s=0.01)
async def test_a_taken_port_is_reported_and_opened_once_it_is_free(rig, caplog):
    rig.proxy.tcp.start("127.0.0.1")
    port = int(rig.refusing().partition(":")[2])
    with socket.create_server(("127.0.0.1", port)):
        route(rig, port)
        await async_wait_for(lambda: rig.proxy.router.traffic()["api"].closed_ports == {port: "address already in use"})
    await async_wait_for(lambda: not rig.proxy.router.traffic()["api"].closed_ports)
    assert caplog.text.count(f"cannot listen for the route tcp:{port}") == 1
    with pytest.raises(ConnectionResetError):  # there is no replica
        await (await rig.client(port=port)).reader.read()


@pytest.mark.process
@with_proxy()
async def test_grpc_calls_streams_and_statuses_pass(rig):
    def call(port):
        with grpc.insecure_channel(f"ipv4:127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
            assert channel.unary_unary("/Echo/One")(b"a" * 3_000_000, timeout=30) == b"A" * 3_000_000
            requests = SimpleQueue()
            responses = channel.stream_stream("/Echo/Many")(iter(requests.get, None), timeout=30)
            for word in b"one", b"two":
                requests.put(word)
                assert next(responses) == word.upper()
            requests.put(None)
            assert list(responses) == []
            assert channel.unary_unary("/Echo/Missing").future(b"", timeout=30).code() is grpc.StatusCode.UNIMPLEMENTED

    methods = {
        "One": grpc.unary_unary_rpc_method_handler(lambda request, _: request.upper()),
        "Many": grpc.stream_stream_rpc_method_handler(lambda requests, _: map(bytes.upper, requests)),
    }
    with ThreadPoolExecutor(2) as threads:
        server = grpc.server(threads, [grpc.method_handlers_generic_handler("Echo", methods)])
        port = await opened(rig, f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}")
        server.start()
        try:
            await asyncio.to_thread(call, port)
        finally:
            await asyncio.to_thread(lambda: server.stop(0).wait())


@pytest.mark.parametrize(("greeting", "left"), [(b"", 1), (b"hello", 0)])
@with_proxy()
async def test_a_connection_that_its_replica_resets_at_once_got_no_response(rig, greeting, left):
    client = await rig.client(port=await opened(rig, await rig.replica()))
    client.send(b"query")
    replica = await rig.accept(b"query")
    replica.send(greeting)
    await client.expect(greeting)
    replica.writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    replica.close()
    await async_wait_for(lambda: rig.proxy.router.traffic()["api"].requests)
    assert rig.proxy.router.traffic()["api"].left == left
