"""While several revisions serve, visitors move only forwards, and each asset comes from a revision that has it."""

import asyncio
import re
from collections import Counter
from contextlib import suppress

import pytest
from msgspec.structs import replace

from loggos.protocols.service_watch import Replica, ServiceListing
from tests.proxy.rig import with_proxy

MISSING = (404, "")
PAGE = (200, "Content-Type: text/html; charset=utf-8\r\n")


def asset(revision):
    return f"/static/site.0a1b2c3d4e5{revision}.css"


class Site:
    """Replicas that have one asset and a page. Each body is the number of the replica's revision."""

    def __init__(self, rig, policy="round_robin"):
        self.rig = rig
        self.policy = policy
        self.replicas = []
        self.missing = MISSING
        self.pages = {}
        self.asked = []
        self._tasks = [asyncio.create_task(self._accept())]

    async def start(self, *revisions, **state):
        for revision in revisions:
            self.replicas.append(Replica(await self.rig.replica(), len(self.replicas) + 1, revision=revision, **state))
        self.publish()
        return self

    def publish(self, order=None):
        order = order or tuple(dict.fromkeys(each.revision for each in self.replicas))
        is_mixed = len(order) > 1
        replicas = tuple(each if is_mixed else replace(each, revision=0) for each in self.replicas)
        listing = ServiceListing("shop.web", replicas, ("shop",), self.policy, "shop", revisions=order if is_mixed else ())
        self.rig.proxy.router.update([listing])

    def change(self, revision, order=None, **state):
        self.replicas = [replace(each, **state) if each.revision == revision else each for each in self.replicas]
        self.publish(order)

    async def _accept(self):
        while True:
            self._tasks.append(asyncio.create_task(self._serve(await self.rig.accepted.get())))

    async def _serve(self, peer):
        revision = next(each.revision for each in self.replicas if each.address == peer.address)
        with suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                method, target, _ = (await peer.until()).decode().split(" ", 2)
                path = target.partition("?")[0]
                self.asked.append(revision)
                status, lines = self.pages.get(revision, PAGE) if path == "/" else self.missing
                status, lines = (200, "Content-Type: text/css\r\n") if path == asset(revision) else (status, lines)
                body = "" if method == "HEAD" or status == 304 else revision
                peer.send(f"HTTP/1.1 {status} X\r\n{lines}Content-Length: 1\r\n\r\n{body}".encode())

    async def get(self, path, jar=None, method="GET"):
        """Return the status and the revision. `jar` is a list with the visitor's cookie, and `head` the response's."""
        cookie = f"Cookie: {'; '.join(['session=1', *jar])}\r\n" if jar is not None else ""
        client = await self.rig.client(f"{method} {path} HTTP/1.1\r\nHost: shop\r\n{cookie}Connection: close\r\n\r\n".encode())
        self.head, _, body = (await client.rest()).decode().partition("\r\n\r\n")
        client.close()
        if jar is not None and (found := re.search("Set-Cookie: (loggos[^;]*)", self.head)):
            jar[:] = [found[1]]
        return int(self.head.split()[1]), int(body or 0)

    async def seen(self, count, jar=None):
        return [(await self.get("/", jar))[1] for _ in range(count)]

    def traffic(self):
        return self.rig.proxy.router.traffic()["shop.web"]


@pytest.mark.parametrize("missing", [MISSING, PAGE, (302, "Location: /login\r\n"), (403, "")])
@with_proxy()
async def test_an_asset_comes_from_the_revision_that_has_it_and_a_miss_counts_nowhere(rig, missing):
    site = await Site(rig).start(1, 1, 2, 3)
    site.missing = missing
    for revision in (1, 1, 2, 2, 3, 3, 1, 3, 2):
        assert await site.get(f"{asset(revision)}?v=1") == (200, revision)
        assert "Cookie" not in site.head
    assert len(site.asked) > 9
    traffic = site.traffic()
    assert (traffic.requests, traffic.errors) == (9, 0)
    assert sum(each.succeeded for each in traffic.replicas.values()) == 9
    site.asked.clear()
    assert (await site.get(asset(4), method="HEAD"))[0] == missing[0]
    assert sorted(site.asked) == [1, 2, 3]
    assert site.traffic().replicas == traffic.replicas
    assert not any(each.failed or each.unanswered for each in traffic.replicas.values())


@pytest.mark.parametrize(
    ("method", "path", "status"),
    [("GET", "/orders/7", 404), ("DELETE", asset(4), 404), ("GET", "/media/id.jpg", 403), ("GET", asset(4), 500)],
)
@with_proxy()
async def test_other_requests_are_sent_once(rig, method, path, status):
    site = await Site(rig).start(1, 2)
    site.missing = (status, "")
    assert (await site.get(path, method=method))[0] == status
    assert len(site.asked) == 1


@with_proxy()
async def test_nothing_changes_outside_a_rollout(rig):
    site = await Site(rig).start(2, 2)
    assert await site.get(asset(1)) == (404, 2) and site.asked == [2]
    await site.get("/")
    assert "Cookie" not in site.head and "Cache" not in site.head


@pytest.mark.parametrize("policy", ["round_robin", "least_request", "peak_ewma", "maglev"])
@with_proxy()
async def test_a_visitor_moves_only_forwards_until_a_revert(rig, policy):
    site = await Site(rig, policy).start(1, 2, 2)
    jar = []
    site.change(1, is_published=False)
    assert await site.seen(1, jar) == [2]
    site.change(1, is_published=True)
    assert await site.seen(12, jar) == [2] * 12 and "Cookie" not in site.head
    assert await site.get(asset(1), jar) == (200, 1)
    site.policy = "round_robin"
    site.publish(order=(2, 1))
    seen = await site.seen(8, jar)
    assert seen == sorted(seen, reverse=True) and seen[-1] == 1


@with_proxy()
async def test_visitors_with_sessions_give_a_trial_its_share_and_no_more(rig):
    site = await Site(rig).start(1, 1, 1, 2)
    jars = [[] for _ in range(20)]
    rounds = [[(await site.get("/", jar))[1] for jar in jars] for _ in range(12)]
    assert all(list(seen) == sorted(seen) for seen in zip(*rounds, strict=True))
    assert 3 <= rounds[-1].count(2) <= 10


@with_proxy()
async def test_a_failing_revision_keeps_no_visitor_so_that_its_trial_has_a_baseline(rig):
    site = await Site(rig).start(1, 2)
    jar = []
    assert (await site.seen(3, jar))[-1] == 2
    site.pages[2] = (500, "")
    seen = await site.seen(13, jar)
    assert seen[:3] == [2] * 3 and Counter(seen[3:]) == {1: 5, 2: 5}


@pytest.mark.parametrize(
    ("status", "given", "control"),
    [
        (200, "", "private"),
        (302, "Cache-Control: public, max-age=0\r\n", "max-age=0, private"),
        (200, "Cache-Control: private, max-age=60\r\n", "private, max-age=60"),
        (200, "Cache-Control: no-store\r\n", "no-store"),
        (200, "Cache-Control: max-age=60\r\n", None),
        (200, "Cache-Control: max-age=0\r\ncache-control: S-MAXAGE=5\r\n", None),
        (200, "Expires: Fri, 01 Jan 2100 00:00:00 GMT\r\n", None),
        (200, "Cache-Control: no-store\r\nCDN-Cache-Control: max-age=60\r\n", None),
        (200, "Surrogate-Control: max-age=60\r\n", None),
        (304, "", None),
        (404, "", None),
    ],
)
@with_proxy()
async def test_no_shared_cache_may_store_the_cookie(rig, status, given, control):
    site = await Site(rig).start(1, 2)
    site.pages[2] = (status, given)
    while site.asked[-1:] != [2]:
        await site.get("/")
    if control is None:
        assert "Cookie" not in site.head and given in site.head and "private" not in site.head
    else:
        assert re.findall("Cache-Control: (.*)\r", site.head) == [control]
        assert re.search(r"Set-Cookie: loggos-release-\w{8}=2; Max-Age=1800; Path=/; HttpOnly; SameSite=Lax\r", site.head)


@with_proxy()
async def test_a_cookie_of_another_service_or_with_another_value_is_ignored(rig):
    site = await Site(rig).start(1, 2)
    own = rig.proxy.router.find(b"shop").rollout.cookie.decode()
    for cookie in ("loggos-release-00000000=2", f"x{own}=2", f"{own}=9", f"{own}=", f"{own}={'2' * 5000}"):
        assert {(await site.get("/", [cookie]))[1] for _ in range(2)} == {1, 2}


@pytest.mark.parametrize(("path", "has_cookie", "otherwise"), [(asset(2), False, (404, 1)), ("/", True, (200, 1))])
@with_proxy(listing_lag_s=0.05)
async def test_a_request_waits_for_a_replica_that_another_proxy_knows_to_be_ready(rig, path, has_cookie, otherwise):
    site = await Site(rig).start(1)
    await site.start(2, is_published=False)
    service = rig.proxy.router.find(b"shop")
    jar = [f"{service.rollout.cookie.decode()}=2"] * has_cookie
    assert await site.get(path, jar) == otherwise
    request = asyncio.create_task(site.get(path, jar))
    while not service.meter.in_flight or rig.proxy.router.busy():  # noqa: ASYNC110 - no event marks the start of its wait
        await asyncio.sleep(0)
    site.change(2, is_published=True)
    assert await request == (200, 2)


@with_proxy()
async def test_an_unreachable_revision_leaves_the_response_of_the_other(rig):
    site = await Site(rig).start(1, 2)
    rig.stop_listening(site.replicas[1].address)
    for _ in range(3):
        assert await site.get(asset(2)) == (404, 1)


@pytest.mark.parametrize(("leaving", "was_needed", "is_held"), [(1, True, True), (1, False, False), (2, False, True)])
@with_proxy(asset_hold_s=600)
async def test_a_draining_replica_is_held_only_for_assets_that_the_others_may_lack(rig, leaving, was_needed, is_held):
    site = await Site(rig).start(1, 2)
    for _ in range(2 * was_needed):
        await site.get(asset(1))
    staying = 3 - leaving
    site.change(leaving, (leaving, staying), is_published=False, is_draining=True)
    site.publish((leaving, staying))
    assert rig.proxy.router.busy() == ({site.replicas[leaving - 1].address} if is_held else set())
    assert await site.seen(3) == [staying] * 3
    assert await site.get(asset(leaving)) == ((200, leaving) if is_held else (404, staying))
    site.change(leaving, (staying,), is_draining=False)
    assert not rig.proxy.router.busy() and await site.get(asset(leaving)) == (404, staying)


@with_proxy(asset_hold_s=0)
async def test_the_hold_ends(rig):
    site = await Site(rig).start(1, 2)
    site.change(2, (2, 1), is_published=False, is_draining=True)
    assert not rig.proxy.router.busy() and await site.get(asset(2)) == (404, 1)
