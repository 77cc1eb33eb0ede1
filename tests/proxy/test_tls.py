"""Clients share the proxy's two TLS buffers, so nothing of one may be left for the next."""

import ssl
from contextlib import suppress

import pytest

from tests.proxy.rig import GET, OK, with_proxy
from tests.proxy.test_memory import listen_with_tls, load_script
from tests.waiting import async_wait_for


class RawClient:
    """A TLS client whose records the test sends as it likes."""

    async def connect(self, rig, options):
        self.peer = await rig.client(port=options["port"])
        incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.tls = options["ssl"].wrap_bio(incoming, self.outgoing, server_hostname="shop")
        while True:
            with suppress(ssl.SSLWantReadError):
                self.tls.do_handshake()
                return self
            self.peer.send(self.outgoing.read())
            incoming.write(await self.peer.reader.read(1 << 16))


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("case", ["half a record", "garbage", "bytes after close_notify"])
@with_proxy()
async def test_one_clients_unusual_input_does_not_reach_another(rig, case, version, tmp_path):
    await rig.serve()
    options = await listen_with_tls(rig, tmp_path)
    options["ssl"].maximum_version = version
    other = await load_script(rig, options)
    odd = await RawClient().connect(rig, options)
    idle, connection = rig.proxy.connections
    if case == "half a record":
        odd.tls.write(GET)
        records = odd.outgoing.read()
        odd.peer.send(records[:-10])
        await async_wait_for(lambda: 16_000 < connection.held_bytes() - idle.held_bytes() < 30_000)
    else:
        if case != "garbage":
            with suppress(ssl.SSLWantReadError):
                odd.tls.unwrap()
        odd.peer.send(odd.outgoing.read() + b"x" * 30_000)
        await odd.peer.rest()
    other.send(GET)
    (replica := await rig.accept()).send(OK)
    await other.expect(OK)
    if case == "half a record":
        odd.peer.send(records[-10:])
        await replica.until()
