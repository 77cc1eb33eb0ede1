"""The route of a bucket."""

import ssl

from loggos.protocols.service_watch import Replica, ServiceListing
from tests.proxy.rig import with_proxy
from tests.proxy.test_failures import status_of


async def serve_bucket(rig, count=1):
    nodes = tuple([Replica(await rig.replica()) for _ in range(count)])
    rig.proxy.router.update([ServiceListing("s3:pics", nodes, streams_uploads=True, bucket="pics", bucket_hosts=("a.org",))])


@with_proxy()
async def test_only_the_bucket_is_served(rig):
    await serve_bucket(rig)
    for url in b"a.org/ a.org/webhdfs/v1/pics a.org/pics2/a a.org//pics/a a.org/pics%2fa a.org/?/pics b.org/pics/a".split():
        assert await status_of(await rig.client(b"GET http://%b HTTP/1.0\r\n\r\n" % url)) == 404
    for rest in b" HTTP/1.0\r\nX-Amz-Copy-Source: /other/a", b"?x-amz-copy-sourc%65=other%2Fa HTTP/1.0":
        assert await status_of(await rig.client(b"PUT http://a.org/pics/a%b\r\n\r\n" % rest)) == 403


@with_proxy()
async def test_what_was_signed_arrives_unchanged_and_before_the_end_of_the_body(rig):
    await serve_bucket(rig)
    signed = b"PUT /pics/a%20b+;c%5C..?Signature=%2B HTTP/1.1\r\nHost: a.org:8000\r\n"
    await rig.client(signed + b"Connection: x-forwarded-for\r\nContent-Length: 5000000000\r\n\r\nfirst")
    received = (await rig.accept(b"first")).received
    assert received.startswith(signed) and b"X-Forwarded-For: 127.0.0.1" in received


@with_proxy()
async def test_a_write_that_a_node_has_received_is_not_repeated(rig):
    await serve_bucket(rig, 2)
    client = await rig.client(b"PUT /pics/a HTTP/1.1\r\nHost: a.org\r\nIf-None-Match: *\r\n\r\n")
    (await rig.accept()).close()
    assert await status_of(client) == 502


@with_proxy()
async def test_a_node_that_fails_the_handshake_gets_no_request(rig):
    rig.proxy.router.node_tls = lambda: ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    await serve_bucket(rig)
    client = await rig.client(b"GET /pics/a HTTP/1.1\r\nHost: a.org\r\n\r\n")
    node = await rig.accept(b"node.loggos.internal")
    node.send(b"HTTP/1.1 200 OK\r\n\r\n")
    assert await status_of(client) == 503
    assert b"/pics" not in await node.rest()


@with_proxy()
async def test_a_request_for_an_unsupported_feature_does_not_count_against_the_node(rig):
    await serve_bucket(rig)
    for status in (501, 501, 503):
        client = await rig.client(b"GET http://a.org/pics?acl HTTP/1.0\r\n\r\n")
        (await rig.accept()).send(b"HTTP/1.1 %d No\r\nContent-Length: 0\r\nConnection: close\r\n\r\n" % status)
        assert await status_of(client) == status
    assert [node.failed for node in rig.proxy.router.find(b"a.org", b"/pics").replicas.values()] == [1]
