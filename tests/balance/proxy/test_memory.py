"""Which connections the proxy closes to stay within its memory, and at its limit on connections."""

import ssl

import pytest

from loggos.balance.proxy.https import server_context
from tests.balance.proxy.rig import GET, OK, POST, with_proxy
from tests.balance.proxy.test_https import self_signed
from tests.waiting import async_wait_for

SCRIPT = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)


async def listen_with_tls(rig, folder):
    """Return the options of a client."""
    (folder / "site.pem").write_text(pem := self_signed("shop"))
    port = await rig.proxy.listen("127.0.0.1", 0, server_context(folder / "site.pem"))
    return {"port": port, "ssl": ssl.create_default_context(cadata=pem), "server_hostname": "shop"}


async def load_script(rig, options):
    client = await rig.client(GET, **options)
    (await rig.accept()).send(SCRIPT)
    await client.until()
    await client.expect(bytes(100_000))
    return client


@pytest.mark.parametrize("crowd", ["idle", "slow"])
@with_proxy(memory_bytes_max=2 << 20)
async def test_a_running_request_outlasts_https_clients_that_are_idle_or_slow(rig, crowd, tmp_path, caplog):
    await rig.serve()
    options = await listen_with_tls(rig, tmp_path)
    buyer = await load_script(rig, options)
    buyer.send(POST)
    checkout = await rig.accept(b"body")
    visitors = []
    for _ in range(30):
        visitors.append(await load_script(rig, options))
        if crowd == "slow":
            visitors[-1].send(b"GET /")
            await async_wait_for(lambda: all(each.exchange or each._input for each in rig.proxy.connections))
    assert len(rig.proxy.connections) < 30
    assert sum(connection.held_bytes() for connection in rig.proxy.connections) < 5 << 19
    checkout.send(OK)
    await buyer.expect(OK)
    if crowd == "idle":
        assert caplog.text == ""
        visitors[-1].send(GET)
        await checkout.until()


@with_proxy(memory_bytes_max=2 << 20)
async def test_idle_connections_are_closed_before_a_slow_download(rig, tmp_path):
    await rig.serve()
    options = await listen_with_tls(rig, tmp_path)
    slow, replica = await rig.client(GET, **options), await rig.accept()
    replica.send(b"HTTP/1.1 200 OK\r\nContent-Length: 8000000\r\n\r\n" + bytes(8_000_000))
    await async_wait_for(lambda: any(connection.is_blocked for connection in rig.proxy.connections))
    visitors = [await load_script(rig, options) for _ in range(30)]
    assert await visitors[0].rest() == b""
    await slow.until()
    await slow.expect(bytes(8_000_000))


@with_proxy(connections_max=2)
async def test_at_the_limit_an_idle_connection_is_closed_before_an_older_upload_that_trickles(rig):
    await rig.serve()
    trickling = await rig.client(POST[:-1])
    await async_wait_for(lambda: any(each.exchange for each in rig.proxy.connections))
    next(iter(rig.proxy.connections)).exchange._began_s -= 100
    idle = await load_script(rig, {})
    await rig.client()
    assert await idle.rest() == b""
    trickling.send(POST[-1:])
    await rig.accept(b"body")
