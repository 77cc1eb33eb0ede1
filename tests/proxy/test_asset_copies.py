"""The proxy copies the public hashed assets of a revision, and serves them once no replica has them."""

import asyncio
import logging
import socket
from contextlib import suppress

import pytest

from loggos.protocols.service_watch import Replica, ServiceListing
from loggos.proxy.references import WINDOW_CHARS, referenced_paths
from tests.proxy.http2_client import connect, fields_of
from tests.proxy.rig import with_proxy

HTML = "Content-Type: text/html\r\n"
ENTRY, LAZY, SHEET = "/assets/index-B_x3-kQa.js", "/assets/lazy-C59Tpb9t.js", "/assets/lazy-DcZ8E5ZB.css"
FONT, OTHER = "/fonts/a.0a1b2c3d.woff2", "/assets/cart-DJU2YtjR.js"


def response(body="", lines="", status=200):
    return f"HTTP/1.1 {status} X\r\n{lines}Content-Length: {len(body)}\r\n\r\n{body}"


FILES = {
    "/": response(lines="Location: https://shop/login?next=/\r\n", status=302),
    "/login": response(f'<script src="{ENTRY}"></script>', HTML),
    ENTRY: response('["assets/lazy-DcZ8E5ZB.css"];import("./lazy-C59Tpb9t.js")'),
    LAZY: response("lazy", "Content-Type: text/javascript\r\nVary: Accept-Encoding\r\nSet-Cookie: session=1\r\n"),
    SHEET: response("src:url(../fonts/a.0a1b2c3d.woff2)"),
    FONT: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n4\r\nfont\r\n0\r\n\r\n",
}


class Shop:
    """Revision 1 has `files`, whose values are responses or functions of a request's head. Revision 2 has nothing."""

    def __init__(self, rig, files):
        self.rig = rig
        self.files = FILES | files
        self.missing = response(status=404)
        self.asked = []
        self._tasks = [asyncio.create_task(self._accept())]

    async def start(self):
        self.addresses = {revision: await self.rig.replica() for revision in (1, 2)}
        self.publish([1], keys="1")
        return self

    def publish(self, revisions, keys="2 1", name="shop.web", **state):
        order = tuple(revisions) if len(revisions) > 1 else ()
        replicas = (Replica(self.addresses[n], n, revision=n * bool(order), asset_key=str(n), **state) for n in revisions)
        fields = {"application": "shop", "revisions": order, "asset_keys": tuple(keys.split())}
        self.rig.proxy.router.update([ServiceListing(name, tuple(replicas), ("shop", "*.shop"), "round_robin", **fields)])

    async def copied(self):
        while self.rig.proxy.router.assets.busy():  # noqa: ASYNC110 - no event marks the end
            await asyncio.sleep(0.001)

    async def release(self):
        self.publish([1, 2])
        await self.copied()
        self.publish([2])

    async def _accept(self):
        while True:
            self._tasks.append(asyncio.create_task(self._serve(await self.rig.accepted.get())))

    async def _serve(self, peer):
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            head = (await peer.until()).decode()
            self.asked.append(path := head.split(" ")[1].partition("?")[0])
            text = self.files.get(path, self.missing) if peer.address == self.addresses[1] else self.missing
            peer.send((text(head) if callable(text) else text).replace("\r\n", "\r\nConnection: close\r\n", 1).encode())
            peer.close()

    async def get(self, path, lines="", method="GET", host="shop"):
        client = await self.rig.client(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{lines}Connection: close\r\n\r\n".encode())
        self.head, _, body = (await client.rest()).decode().partition("\r\n\r\n")
        client.close()
        return int(self.head.split()[1]), body


def with_shop(**settings):
    return with_proxy(asset_hold_s=600, **settings)


@pytest.mark.parametrize("missing", [response(status=404), response("page", HTML), response(lines="Location: /\r\n", status=302)])
@with_shop()
async def test_files_that_nobody_has_requested_outlast_their_revision_and_count_for_no_replica(rig, missing):
    shop = await Shop(rig, {}).start()
    shop.missing = missing
    await shop.release()
    assert rig.proxy.router.traffic()["shop.web"].requests == 0
    assert await shop.get(FONT) == (200, "font")
    assert await shop.get(LAZY, method="HEAD") == (200, "") and "Content-Length: 4" in shop.head
    assert await shop.get(f"{LAZY}?v=1", "Cookie: a=b\r\nRange: bytes=1-\r\n") == (200, "lazy")
    assert "text/javascript" in shop.head and "Cookie" not in shop.head
    assert (await shop.get(LAZY, method="DELETE"))[1] != "lazy"
    traffic = rig.proxy.router.traffic()["shop.web"]
    assert (traffic.requests, traffic.errors, traffic.replicas[shop.addresses[2]].succeeded) == (4, 0, 1)


@pytest.mark.parametrize("status", [200, 401, 403, 500])
@with_shop()
async def test_a_response_that_shows_no_absence_is_passed_on(rig, status):
    shop = await Shop(rig, {}).start()
    await shop.release()
    shop.missing = response("own", status=status)
    assert await shop.get(LAZY) == (status, "own")


@with_shop()
async def test_before_a_release_only_the_names_of_requested_files_are_kept(rig):
    shop = await Shop(rig, {OTHER: response('import("./pay-CMNI0K8U.js")'), "/assets/pay-CMNI0K8U.js": response("pay")}).start()
    await shop.get(OTHER, host="a.shop")
    await shop.copied()
    assert shop.asked == [OTHER] and not rig.proxy.router.assets.spool.used_bytes
    await shop.release()
    assert await shop.get("/assets/pay-CMNI0K8U.js", host="a.shop") == (200, "pay")
    assert await shop.get(LAZY, host="a.shop") == (200, "lazy")
    assert (await shop.get(OTHER, host="b.shop"))[0] == 404


@pytest.mark.parametrize(
    "given",
    [
        lambda head: response("x", status=200 if "Cookie: user" in head else 403),
        lambda head: response("x", status=200 if "Authorization" in head else 401),
        lambda head: response("x", status=200 if "X-Forwarded-For: 127." in head else 404),
        response("x", "Cache-Control: max-age=9, Private\r\n"),
        response("x", "cache-control: no-store\r\n"),
        response("x", "Vary: Accept-Encoding, Cookie\r\n"),
        response("x", "Vary: *\r\n"),
        response("x", "Content-Encoding: br\r\n"),
        response("xy")[:-1],
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n",
        f"HTTP/1.1 200 OK\r\nContent-Length: {17 << 20}\r\n\r\nx",
        "nonsense\r\n\r\n",
    ],
    ids=range(12),
)
@with_shop()
async def test_only_whole_files_that_anybody_may_have_are_kept(rig, given):
    answer = given if callable(given) else lambda head: given if "loggos-assets" in head else response("x")
    shop = await Shop(rig, {OTHER: answer}).start()
    assert await shop.get(OTHER, "Cookie: user=1\r\nAuthorization: Basic eDp5\r\n") == (200, "x")
    await shop.release()
    assert (await shop.get(OTHER))[0] == 404 and await shop.get(FONT) == (200, "font")


@with_shop()
async def test_a_file_is_requested_again_after_a_failure(rig):
    responses = [response("lazy"), response(status=503), ""]
    shop = await Shop(rig, {LAZY: lambda _: responses.pop()}).start()
    await shop.release()
    assert await shop.get(LAZY) == (200, "lazy")


@with_shop()
async def test_uploads_and_files_without_a_hash_do_not_return_after_they_are_deleted(rig):
    deleted = ["/media/0a1b2c3d4e5f.jpg", "/assets/app.js", "/js/user-settings.js"]
    page = "".join(f'<x src="{path}">' for path in [*deleted, "/assets/logo-Bd4wGiai.png"])
    files = dict.fromkeys([*deleted, "/assets/logo-Bd4wGiai.png"], response(f'import "{ENTRY}"'))
    shop = await Shop(rig, files | {"/": response(page, HTML)}).start()
    assert [(await shop.get(path))[0] for path in deleted] == [200] * 3
    await shop.release()
    assert [(await shop.get(path))[0] for path in files] == [404, 404, 404, 200]
    shop.publish([1])
    await shop.copied()
    del shop.files[LAZY]
    assert (await shop.get(LAZY))[0] == 404


@pytest.mark.parametrize("later", [{"keys": ""}, {"keys": "2"}, {"name": "other.web"}])
@with_shop()
async def test_copies_go_when_their_revision_or_service_is_not_listed(rig, later):
    shop = await Shop(rig, {}).start()
    await shop.release()
    shop.publish([2], **later)
    assert (await shop.get(LAZY))[0] == 404 and not rig.proxy.router.assets.spool.used_bytes


@with_shop()
async def test_a_replica_that_stops_before_its_successor_starts_is_held_until_it_is_copied(rig):
    shop = await Shop(rig, {}).start()
    shop.publish([1], is_published=False, is_draining=True)
    assert rig.proxy.router.busy() == {shop.addresses[1]}
    await shop.copied()
    assert not rig.proxy.router.busy()
    shop.publish([2])
    assert await shop.get(LAZY) == (200, "lazy")


@with_shop(asset_bytes_max=4 * (16 << 10))
async def test_the_revision_without_replicas_makes_space_and_a_full_disk_is_logged(rig, caplog):
    shop = await Shop(rig, {}).start()
    await shop.release()
    shop.files[FONT] = response("x" * 20_000)
    replica = Replica(shop.addresses[1], 3, asset_key="3")
    with caplog.at_level(logging.WARNING):
        rig.proxy.router.update([ServiceListing("shop.web", (replica,), ("shop",), asset_keys=("3", "1"))])
        await shop.copied()
    assert "dropped the assets of an earlier release" in caplog.text and "for assets are in use" in caplog.text
    shop.publish([2], keys="2 3 1")
    assert await shop.get(LAZY) == (200, "lazy") and (await shop.get(FONT))[0] == 404


@pytest.mark.parametrize("is_withdrawn", [False, True])
@with_shop()
async def test_a_large_copy_is_sent_as_the_client_reads_and_broken_off_if_it_is_withdrawn(rig, is_withdrawn):
    body = "".join(f"{number:1023}\n" for number in range(2_000))
    shop = await Shop(rig, {FONT: response(body)}).start()
    await shop.release()
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 14)
    connection.connect(("127.0.0.1", rig.port))
    reader, writer = await asyncio.open_connection(sock=connection)
    client = rig._peer(reader, writer)
    client.send(f"GET {FONT} HTTP/1.1\r\nHost: shop\r\n\r\nGET {LAZY} HTTP/1.0\r\nHost: shop\r\n\r\n".encode())
    await client.until()
    assert max(each.held_bytes() for each in rig.proxy.connections) < 200_000
    if is_withdrawn:
        shop.publish([2], keys="")
    rest = (await client.rest()).decode()
    assert len(rest) < len(body) and body.startswith(rest) if is_withdrawn else rest.startswith(body) and rest.endswith("lazy")


@pytest.mark.parametrize(
    ("path", "text", "expected"),
    [
        ("/", "<link href=/css/a.0a1b2c3d.css rel=stylesheet><img src='logo.png'>", "/css/a.0a1b2c3d.css"),
        ("/", '<script src="https://cdn.example/main.js?v=1">', "/main.js"),
        ("/_next/static/x/m.js", '["static/chunks/(shop)/[id]-0a1b.js"]', "/_next/static/chunks/(shop)/[id]-0a1b.js"),
        ("/a/b.js", '"./node_modules/x/index.js";`../c-0a1b2c3d.js`', "/c-0a1b2c3d.js"),
        (
            "/js/main.js",
            't.u=e=>"js/"+(e===594?"about":e)+"."+{1e3:"9c53a7c7",594:"3f4728bd"}[e]+".chunk.js"',
            "/js/1000.9c53a7c7.chunk.js /js/about.3f4728bd.chunk.js",
        ),
        (
            "/static/js/main.js",
            'function(e){return"static/css/"+(({7:"about"})[e]||e)+"-"+({7:"3f4728bd"})[e]+".css"}',
            "/static/css/about-3f4728bd.css",
        ),
    ],
)
def test_references_are_found_also_across_the_edge_of_a_window(path, text, expected):
    for padding in (0, WINDOW_CHARS - 25):
        windows = (referenced_paths(path, ";" * padding + text, start) for start in (0, WINDOW_CHARS))
        assert sorted({each for found in windows for each in found}) == expected.split()


@with_shop()
async def test_copies_above_the_window_reach_several_streams_of_http_2(rig, tmp_path):
    shop = await Shop(rig, {FONT: response("font" * 70_000)}).start()
    await shop.release()
    client = await connect(rig, tmp_path)
    streams = [client.request(fields_of(method, FONT)) for method in ("GET", "HEAD", "GET")]
    assert [(await client.reply(stream)).body for stream in streams] == [b"font" * 70_000, b"", b"font" * 70_000]
