"""Which responses the proxy compresses, what their heads say, and that no piece is held back."""

import asyncio
import random
import threading
import zlib

import pytest

from loggos.proxy.bodies import as_chunks
from loggos.proxy.compression import Compression
from loggos.proxy.encoders import zstd
from loggos.proxy.heads import Request, Response
from tests.proxy.http2_client import connect, fields_of
from tests.proxy.rig import GET, OK, with_proxy

TEXT = " ".join(random.Random(1).choices(["let", "x", "=", "function", "return", "();"], k=150_000)).encode()
HTML = "Content-Type: text/html; charset=utf-8"
BOTH = "Accept-Encoding: gzip, deflate, br, zstd"
DECODERS = {"gzip": lambda: zlib.decompressobj(31), "zstd": zstd.ZstdDecompressor}


def head(*lines):
    return "\r\n".join([*lines, "\r\n"]).encode()


def get(*lines, method="GET"):
    return head(f"{method} / HTTP/1.1", "Host: shop", *lines)


def adapted(asked=(BOTH,), given=(HTML,), *, status=200, method="GET", compression=None):
    """Return the encoder and the fields of a response."""
    request = Request(get(*asked, method=method))
    response = Response(head(f"HTTP/1.1 {status} X", *given), request)
    encoder = (compression or Compression(64 << 20)).begin(request, response)
    return encoder, [line.decode().strip() for line in response.fields.lines]


async def next_chunk(client):
    return (await client.reader.readexactly(int(await client.until(b"\r\n"), 16) + 2))[:-2]


def test_the_coding_follows_the_weights_of_accept_encoding():
    expected = {
        "gzip, zstd": b"zstd", "GZIP": b"gzip", "zstd;q=0.5, gzip": b"gzip", "*": b"gzip", "zstd ; q=0.001": b"zstd",
        "gzip;q=0": None, "*, gzip;q=0.0": None, "br": None, "": None, "identity, gzip;q=0.5": None, "gzip;q=x": None,
    }  # fmt: skip
    assert {text: getattr(adapted([f"Accept-Encoding: {text}"])[0], "NAME", None) for text in expected} == expected


def test_a_compressed_response_has_no_length_no_ranges_one_vary_and_a_weak_tag():
    _, fields = adapted(given=[HTML, "Content-Length: 1024", "Accept-Ranges: bytes", 'etag: "7"', "vary: Cookie"])
    assert fields == [HTML, 'ETag: W/"7.loggos-zstd"', "vary: Cookie, Accept-Encoding", "Content-Encoding: zstd"]


@pytest.mark.parametrize(
    "given",
    [
        [HTML, "Content-Length: 1023"],
        [HTML, "Content-Encoding: br"],
        [HTML, "Cache-Control: public, No-Transform"],
        [HTML, "Content-Digest: sha-256=:x:"],
        ["Content-Type: Text/Event-Stream; charset=utf-8"],
        ["Content-Type: image/png", "X-Content-Type: text/html"],
        [],
    ],
)
def test_other_responses_are_unchanged(given):
    assert adapted(given=given) == (None, given)


@pytest.mark.parametrize(
    "case",
    [
        {"asked": []},
        {"asked": [BOTH, "Range: bytes=5-"]},
        {"asked": [BOTH, "Sec-Fetch-Site: cross-site", "Cookie: session=1"]},
        {"status": 206},
        {"method": "HEAD"},
    ],
)
def test_text_that_stays_plain_for_one_request_still_varies(case):
    assert adapted(given=[HTML, 'ETag: "7"'], **case) == (None, [HTML, 'ETag: "7"', "Vary: Accept-Encoding"])


def test_a_replica_gets_its_own_tags_back_except_in_if_range():
    tag = 'W/"7.loggos-gzip"'
    request = Request(get(f'If-None-Match: W/"6",{tag}', f"if-match: {tag}", f"If-Range: {tag}"))
    assert b"".join(request.fields.lines) + b"\r\n" == head('If-None-Match: W/"6","7"', 'if-match: "7"', f"If-Range: {tag}")
    assert adapted([f"If-None-Match: {tag}"], ['ETag: "7"'], status=304)[1] == [f"ETag: {tag}", "Vary: Accept-Encoding"]
    assert adapted([BOTH, 'If-None-Match: "7"'], ['ETag: "7"'], status=304)[1] == ['ETag: "7"']


def test_gzip_is_used_while_the_states_of_zstd_fill_their_share_of_memory():
    compression = Compression(40 << 20)
    encoders = [adapted(compression=compression)[0] for _ in range(3)]
    assert [each.NAME for each in encoders] == [b"zstd", b"zstd", b"gzip"]
    encoders.clear()
    assert adapted(compression=compression)[0].NAME == b"zstd"


@pytest.mark.parametrize("coding", DECODERS)
@pytest.mark.parametrize("framing", [f"Content-Length: {len(TEXT)}", "Transfer-Encoding: chunked", "Connection: close"])
@with_proxy()
async def test_each_piece_can_be_decoded_before_the_next_is_sent(rig, coding, framing):
    client, replica = await rig.forwarded(get(f"Accept-Encoding: {coding}"))
    replica.send(head("HTTP/1.1 200 OK", HTML, framing))
    assert f"Content-Encoding: {coding}".encode() in await client.until()
    decoder, coded, plain = DECODERS[coding](), b"", b""
    for end in (1, 100, 50_000, 50_001, len(TEXT)):
        piece = TEXT[len(plain) : end]
        replica.send(as_chunks(piece, end == len(TEXT)) if "chunked" in framing else piece)
        while len(plain) < end:
            coded += (chunk := await next_chunk(client))
            plain += decoder.decompress(chunk)
    if "close" in framing:
        replica.close()
    while chunk := await next_chunk(client):
        plain += decoder.decompress(chunk)
    assert plain == TEXT and decoder.eof and len(coded) < len(TEXT) / 3
    client.send(GET)
    await (rig.accept() if "close" in framing else replica.until())


@pytest.mark.parametrize("is_whole", [True, False])
@with_proxy()
async def test_a_replica_may_close_at_once_and_a_truncated_body_never_looks_complete(rig, is_whole, tmp_path):
    await rig.serve()
    client = await connect(rig, tmp_path)
    stream = client.request(fields_of("GET", "/", ("accept-encoding", "gzip")))
    replica = await rig.accept()
    replica.send(head("HTTP/1.1 200 OK", HTML, f"Content-Length: {len(TEXT) + (not is_whole)}") + TEXT)
    replica.close()
    reply = await client.reply(stream)
    decoder = DECODERS["gzip"]()
    assert TEXT.startswith(decoder.decompress(reply.body))
    assert reply.is_complete == decoder.eof == is_whole


@with_proxy()
async def test_a_large_piece_waits_for_the_thread_while_other_requests_are_served(rig):
    released = threading.Event()
    rig.proxy.compression._thread.submit(released.wait, 30)
    client, replica = await rig.forwarded(get(BOTH))
    replica.send(head("HTTP/1.1 200 OK", HTML, "Content-Length: 20000") + TEXT[:20_000])
    await client.until()
    reading = asyncio.create_task(next_chunk(client))
    other = await rig.client(GET)
    (await rig.accept()).send(OK)
    await other.expect(OK)
    assert not reading.done()
    released.set()
    assert zstd.decompress(await reading) == TEXT[:20_000]


def test_a_304_for_a_compressed_response_does_not_have_the_plain_length():
    """RFC 9110, section 8.6."""
    _, fields = adapted(['If-None-Match: W/"7.loggos-gzip"'], ['ETag: "7"', "Content-Length: 5000"], status=304)
    assert "Content-Length: 5000" not in fields


@pytest.mark.parametrize(("is_buffered", "size_bytes", "sent_bytes"), [(False, 2, 1), (True, 8 << 20, 8 << 20), (True, 2, 2)])
@with_proxy()
async def test_a_response_stays_plain_if_it_comes_before_the_end_of_its_request(rig, is_buffered, size_bytes, sent_bytes):
    await rig.serve()
    rig.proxy.router.find(b"shop").buffers_uploads = is_buffered
    client = await rig.client(get(BOTH, f"Content-Length: {size_bytes}", method="POST") + bytes(sent_bytes))
    (await rig.accept()).send(head("HTTP/1.1 403 Forbidden", HTML, "Content-Length: 20000") + TEXT[:20_000])
    assert (b"Content-Encoding" in await client.until()) == (sent_bytes == 2)
