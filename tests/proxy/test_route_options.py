"""Sticky sessions, rate limits, redirects and the switch for compression, as a router takes them from a listing."""

import re
import tracemalloc

import pytest
from msgspec.structs import replace

from loggos.protocols.service_watch import Replica, RequestRate, ServiceListing
from loggos.proxy.heads import Request, Response
from loggos.proxy.rate_limit import CLIENTS_MAX, RateLimit
from loggos.proxy.rollout import EXCESS_MAX
from loggos.proxy.routing import Router
from loggos.proxy.settings import Settings

A, B, C = (Replica(f"127.0.0.1:{task}", task) for task in (1, 2, 3))
WEB = ServiceListing("web", (A, B, C), ("a.org",), is_sticky=True)


def routed(*listings, **settings):
    router = Router(Settings(**settings), None)
    router.update(listings)
    return router


def web(**fields):
    return routed(replace(WEB, **fields)).find(b"a.org")


def request(cookie="", path="/", host="a.org"):
    return Request(f"GET {path} HTTP/1.1\r\nHost: {host}\r\ncookie: a=b\r\ncookie: {cookie}\r\n\r\n".encode())


def marked(service, replica, cookie="", path="/", *, status=200, lines="", is_https=False):
    response = Response(f"HTTP/1.1 200 X\r\n{lines}\r\n".encode(), request())
    response.status = status
    service.sticky.mark(request(cookie, path), response, service.replicas[replica.address], is_https)
    return b"".join(response.fields.lines).decode()


def cookie_of(*arguments, **options):
    return "".join(re.findall("Set-Cookie: ([^;]*)", marked(*arguments, **options)))


def chosen(service, cookie, *avoided):
    replica = service.sticky.replica_for(request(cookie), avoided)
    return replica and replica.address


def test_a_cookie_leads_to_its_replica_through_any_proxy_and_is_set_once():
    other = web(replicas=(C, B, A))
    for replica in A, B, C:
        cookie = cookie_of(web(), replica)
        assert (chosen(other, cookie), marked(other, replica, cookie)) == (replica.address, "")
    assert [chosen(other, bad) for bad in ("", cookie[:-1], cookie + "0", "x" + cookie)] == [None] * 4


def test_a_cookie_does_not_depend_on_the_address():
    moved = replace(A, address="[::1]:9")
    assert cookie_of(web(), A) == cookie_of(web(replicas=(moved,)), moved)


@pytest.mark.parametrize("state", [{"is_published": False, "is_draining": True}, {"is_silent": True}, {}])
def test_the_visitors_of_a_draining_silent_or_ejected_replica_spread_alike_in_all_proxies(state):
    before = web()
    cookies = [cookie_of(before, A) for _ in range(20)]
    one, other = web(replicas=(replace(A, **state), B, C)), web(replicas=(C, B))
    if not state:
        one.replicas[A.address]._probe = object()  # as after a refused connection
    moved = [chosen(one, cookie) for cookie in cookies]
    assert moved == [chosen(other, cookie) for cookie in cookies] and set(moved) == {B.address, C.address}
    assert chosen(before, cookie_of(one, B, cookies[0])) == B.address


def test_a_retry_moves_a_visitor_only_to_a_later_revision():
    service = web(replicas=(replace(A, revision=1), replace(B, revision=1), replace(C, revision=2)), revisions=(1, 2))
    cookie = cookie_of(service, A)
    assert chosen(service, cookie, A.address, C.address) == B.address
    assert not cookie_of(service, B, cookie) and not cookie_of(service, C, cookie, "/site.css")
    assert chosen(service, cookie_of(service, C, cookie)) == C.address


def test_a_busy_revision_keeps_its_sticky_visitors():
    rollout = web(replicas=(replace(A, revision=1), replace(B, revision=2)), revisions=(1, 2)).rollout
    for _ in range(EXCESS_MAX):
        rollout.allowed(2, rollout.usable())
    assert rollout.allowed(0, rollout.usable()) == rollout.usable()


def test_services_on_one_host_have_their_own_cookies():
    router = routed(WEB, ServiceListing("api", (Replica("127.0.0.1:4", 4),), ("a.org/api",), is_sticky=True))
    site, api = router.find(b"a.org"), router.find(b"a.org", b"/api")
    assert chosen(api, cookie_of(site, B)) is None


def test_no_shared_cache_gets_the_cookie():
    public = "Cache-Control: public, max-age=60\r\n"
    assert marked(web(), A, lines=public) == public
    assert not marked(web(), A, status=304) and not marked(web(), A, status=500)
    assert "Cache-Control: private" in marked(web(), A) and "Secure" not in marked(web(), A)
    assert "Secure" in marked(web(), A, status=101, is_https=True)


def test_a_client_gets_its_burst_and_then_its_rate_and_refusals_cost_nothing():
    limit = RateLimit(RequestRate(10, 1, 100))
    for now_s in 1234.567, 9999.1:
        assert [limit.wait_s(b"192.0.2.1", now_s) for _ in range(150)] == [0] * 100 + [0.1] * 50
        assert [limit.wait_s(b"192.0.2.1", now_s + 0.25) for _ in range(3)] == [0, 0, 0.05]


@pytest.mark.parametrize(
    ("one", "other", "is_same"),
    [
        (b"192.0.2.1", b"192.0.2.2", False),
        (b"2001:db8::1", b"2001:DB8:0:0:ffff::2", True),
        (b"2001:db8::1", b"2001:db8:0:1::1", False),
        (b"fe80::1%eth0", b"fe80::2", True),
        (b"::ffff:192.0.2.1", b"192.0.2.1", True),
        (b"64:ff9b::192.0.2.1", b"64:ff9b::192.0.2.2", False),
    ],
)
def test_a_client_is_an_ipv4_address_or_an_ipv6_network(one, other, is_same):
    limit = RateLimit(RequestRate(1, 60, 1))
    assert (limit.wait_s(one, 0), limit.wait_s(other, 0)) == (0, 60 * is_same)


def test_many_clients_take_bounded_memory_and_do_not_free_a_busy_one():
    limit = RateLimit(RequestRate(1, 60, 1))
    tracemalloc.start()
    try:
        for number in range(3 * CLIENTS_MAX):
            limit.wait_s(b"2001:db8:%x::" % number, 0)
            if number % (CLIENTS_MAX - 1) == 0:
                assert bool(limit.wait_s(b"192.0.2.1", 0)) == bool(number)
        assert tracemalloc.get_traced_memory()[0] < 2 << 20
    finally:
        tracemalloc.stop()


def test_a_listing_resets_the_counts_only_if_it_changes_the_rate():
    router = routed()
    for period_s, wait_s in (60, 0), (60, 60), (1, 0):
        router.update([replace(WEB, rate=RequestRate(1, period_s, 1))])
        assert router.find(b"a.org").rate_limit.wait_s(b"::1", 0) == wait_s
    router.update([WEB])
    assert router.find(b"a.org").rate_limit is None


def test_a_redirect_changes_only_the_host_and_spares_a_bucket():
    bucket = ServiceListing("s3:pics", bucket="pics", bucket_hosts=("b.org",))
    location = routed(replace(WEB, redirects=(("b.org", "a.org"),)), bucket).redirects.location
    assert location(request(path="//x/%2F?q=1", host="B.org.:8443"), True) == b"https://a.org:8443//x/%2F?q=1"
    assert location(request(host="b.org"), False) == b"http://a.org/"
    assert location(request(path="/pics/1", host="b.org"), False) is None


@pytest.mark.parametrize("other", [{"routes": ("b.org/api",)}, {"redirects": (("a.org", "b.org"),)}])
def test_a_redirect_yields_to_a_route_and_never_loops(other):
    router = routed(ServiceListing("web", redirects=(("b.org", "a.org"),)), ServiceListing("other", **other))
    assert router.redirects.location(request(host="b.org"), False) is None


def test_responses_are_compressed_unless_that_is_off_or_they_are_a_buckets():
    assert web().compresses and not web(is_uncompressed=True).compresses and not web(bucket="pics").compresses
    assert not routed(WEB, compresses=False).find(b"a.org").compresses
