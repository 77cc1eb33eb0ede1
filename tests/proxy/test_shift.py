"""A proxy shifts requests to one replica for a measurement, and backs off by itself."""

from collections import Counter
from time import monotonic

from msgspec.structs import replace

from loggos.protocols.service_watch import Replica, ServiceListing, Shift
from loggos.proxy.routing import Router
from loggos.proxy.settings import Settings

REPLICAS = (Replica("near:1", 1, zone="a"), Replica("far:1", 2, zone="b"), Replica("far:2", 3, zone="b"))
SHIFT = Shift("00000001", 1, task=2, lease_ms=3_600_000, share=1.0, in_flight_max=2, latency_s=0.3, misses_share=0.01)


class OpenExchange:
    is_tunnel = False


def shifted(shift=SHIFT, router=None, replicas=REPLICAS):
    router = router or Router(Settings(zone="a"), None)
    router.update([ServiceListing("web", replicas, ("shop",), "round_robin", shift=shift)])
    return router


def send(router, count=10, *, after_s=0.0, latency_s=0.01, ok=True, avoid=()):
    counts = Counter()
    now_s = monotonic() + after_s
    for _ in range(count):
        balancer = router.find(b"shop").balancer
        name = balancer.choose(now_s, b"", avoid).name
        counts[name] += 1
        balancer.started(name, now_s)
        balancer.finished(name, now_s, latency_s, ok)
    return counts


def test_a_shift_overrides_the_zone_until_it_is_withdrawn():
    router = shifted()
    assert send(router) == {"far:1": 10}
    assert send(shifted(None, router)) == {"near:1": 10}


def test_a_lease_expires_unless_a_later_serial_renews_it():
    router = shifted(replace(SHIFT, lease_ms=0))
    assert send(router) == send(shifted(SHIFT, router)) == {"near:1": 10}
    assert send(shifted(replace(SHIFT, serial=2), router)) == {"far:1": 10}
    assert send(router, after_s=3_601) == {"near:1": 10}


def test_requests_beyond_the_cap_go_elsewhere_and_tunnels_do_not_count():
    router = shifted()
    exchanges = router.find(b"shop").replicas["far:1"].exchanges
    exchanges.update({OpenExchange(): None, OpenExchange(): None})
    assert "far:1" not in send(router)
    next(iter(exchanges)).is_tunnel = True
    assert send(shifted(SHIFT, router)) == {"far:1": 10}


def test_a_bad_request_stops_the_shift_until_good_ones_have_made_up_for_it():
    for bad in {"latency_s": 0.4}, {"ok": False}, {"latency_s": 0.4, "ok": None}:
        router = shifted()
        assert send(router, 1, **bad) == {"far:1": 1}
        assert send(router, 98) == {"near:1": 98}
        assert send(router) == {"far:1": 10}


def test_a_retry_and_an_unpublished_replica_are_left_to_the_policy():
    assert "far:1" not in send(shifted(), avoid=("far:1",))
    assert "far:1" not in send(shifted(SHIFT, shifted(), (REPLICAS[0], replace(REPLICAS[1], is_published=False))))


def test_each_request_at_the_replica_is_reported_once():
    router = shifted()
    send(router, 3, latency_s=0.02)
    assert [each[1:] for each in router.traffic()["web"].shifted] == [(20_000, True)] * 3
    assert router.traffic()["web"].shifted == []
    assert shifted(None, router).traffic()["web"].shifted is None
