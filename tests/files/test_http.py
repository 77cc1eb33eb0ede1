"""The WebHDFS port as HTTP: framing, whom it believes, and under which names it answers."""

import asyncio
import re

from tests.files.simulation.kit import PORT
from tests.files.simulation.play import story

PUT = b"PUT /webhdfs/v1/f?op=CREATE&data=true&user.name=root HTTP/1.1\r\nHost: n1\r\n"
GET = b"GET /webhdfs/v1/f?op=OPEN&data=true HTTP/1.1\r\nHost: n1\r\n\r\n"
CHUNKED = PUT + b"Transfer-Encoding: chunked\r\n\r\n"


async def said(play, *parts):
    """All that comes back for these, and the end of the connection."""
    reader = asyncio.StreamReader()
    transport, _ = await play.ports.network.connect(play.host(1).address, PORT, lambda: asyncio.StreamReaderProtocol(reader))
    for part in parts:
        transport.write(part)
        await asyncio.sleep(0.002)
    transport.write_eof()
    return await reader.read()


def statuses(reply):
    return [int(status) for status in re.findall(rb"HTTP/1.1 (\d{3}) ", reply)]


@story(nodes=1)
async def test_requests_may_come_byte_by_byte_or_all_at_once(play):
    whole = CHUNKED + b"3;note=x\r\nabc\r\nA\r\n0123456789\r\n0\r\nTrailer: x\r\n\r\n" + GET
    reply = await said(play, *[bytes([byte]) for byte in whole])
    assert statuses(reply) == [201, 200] and reply.endswith(b"\r\n\r\nabc0123456789")
    assert statuses(await said(play, whole + PUT + b"Content-Length: 5000\r\n\r\n" + bytes(5000) + GET)) == [403, 200, 403, 200]


@story(nodes=1)
async def test_invalid_http_framing_is_rejected_and_creates_no_file(play):
    for request in (
        PUT + b"Content-Length: -1\r\n\r\n",
        PUT + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        PUT + b"Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        PUT + b"Content-Length: 5\r\n\r\nhello world",
        PUT + b"Content-Length : 0\r\n\r\n",
        PUT + b"Transfer-Encoding: gzip\r\n\r\n",
        PUT + b"Folded: a\r\n b\r\n\r\n",
        PUT + b"Long: " + b"x" * 65_536,
        CHUNKED + b"2\r\nabc\r\n0\r\n\r\n",
        CHUNKED + b"1000\r\n" + bytes(4096) + b"\r\n-1\r\n",
        b"\x16\x03\x01\x02\x00",
    ):
        reply = await said(play, request)
        assert statuses(reply) == [400] and b"RemoteException" in reply, request[-60:]
    assert await said(play, PUT + b"Content-Length: 9000\r\n\r\n" + bytes(8999)) == b""
    await asyncio.sleep(0.1)
    assert statuses(await said(play, GET)) == [404]


@story(nodes=1)
async def test_a_client_that_asks_first_sends_no_body_that_would_be_refused(play):
    asking = PUT + b"Expect: 100-continue\r\nContent-Length: 5000\r\n\r\n"
    assert statuses(await said(play, asking, bytes(5000))) == [100, 201]
    reply = await said(play, asking)
    assert statuses(reply) == [403] and b"Connection: close" in reply


@story(nodes=1)
async def test_location_has_the_clients_own_host_and_users_text_stays_text(play):
    answer = await play.do("PUT", "/CREATE é?", "CREATE", data="", noredirect="true", buffersize="\r\n&", headers={"Host": "a:1"})
    assert answer.json.startswith("http://a:1/webhdfs/v1/%43REATE%20%C3%A9%3F?op=CREATE&") and "=%0D%0A%26&" in answer.json


@story(nodes=1, redirects=False)
async def test_as_a_proxy_it_sends_nobody_on(play):
    await play.put("/f", b"x", data="")
    assert await play.get("/f", data="") == b"x"


@story(nodes=1)
async def test_pages_of_other_sites_are_refused(play):
    for headers in ({"Host": "evil.example"}, {"Host": "a/b"}, {"Origin": "null"}, {"Sec-Fetch-Site": "cross-site"}):
        assert (await play.request("PUT", "/d", "MKDIRS", headers=headers)).exception == "SecurityException"
    await play.do("PUT", "/d", "MKDIRS", headers={"Host": "[::1]:5", "Origin": "http://[::1]:5"})


@story(nodes=1, trusted=[])
async def test_a_user_name_from_an_untrusted_address_is_rejected(play):
    assert "loopback only" in (await play.request("PUT", "/d", "MKDIRS")).json["message"]
    assert b"/user/dr.who" in await said(play, b"GET /webhdfs/v1?op=GETHOMEDIRECTORY HTTP/1.0\r\n\r\n")


@story(nodes=1)
async def test_a_name_is_decoded_once_and_a_plus_is_a_space_only_in_the_query(play):
    """Hadoop once broke names with a percent sign or a plus sign (HDFS-14423)."""
    await play.put("/a+%41", b"x")
    rename = b"PUT /webhdfs/v1/a+%2541?op=RENAME&user.name=root&destination=/b+%2B%2541%26%3D;% HTTP/1.1\r\nHost: n1\r\n\r\n"
    assert statuses(await said(play, rename)) == [200]
    assert await play.get("/b +%41&=;%") == b"x"
