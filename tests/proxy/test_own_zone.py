"""A proxy prefers the replicas in its own zone."""

from collections import Counter

from loggos.protocols.service_watch import Replica
from loggos.proxy.meter import Meter
from loggos.proxy.own_zone import DISTRUST_S
from loggos.proxy.routing import Service
from loggos.proxy.settings import Settings


def balancer_in(zone, policy="round_robin"):
    service = Service("web", policy, Meter(), Settings(zone=zone), None)
    service.update([Replica("near:1", zone="eu/a"), Replica("far:1", zone="eu/b"), Replica("far:2", zone="us/a")])
    return service.balancer


def send(balancer, now_s=0.0, *, ends=True, ok=True):
    """Send 60 requests, and count them by replica."""
    counts = Counter()
    for number in range(60):
        name = balancer.choose(now_s, b"%d" % number).name
        counts[name] += 1
        balancer.started(name, now_s)
        if ends:
            balancer.finished(name, now_s, 0.01, ok)
    return counts


def test_requests_stay_in_the_zone_until_it_is_busy():
    balancer = balancer_in("eu/a")
    assert send(balancer) == {"near:1": 60}
    assert sorted(send(balancer, ends=False).values()) in ([19, 19, 22], [19, 20, 21])


def test_retries_and_failures_leave_the_zone():
    balancer = balancer_in("eu/a")
    assert balancer.choose(0.0, None, ["near:1"]).name != "near:1"
    assert send(balancer, ok=False)["near:1"] == 22
    assert send(balancer, DISTRUST_S) == {"near:1": 60}
    balancer.set_health("near:1", False)
    assert send(balancer, DISTRUST_S) == {"far:1": 30, "far:2": 30}


def test_abandoned_requests_are_not_failures():
    assert send(balancer_in("eu/a"), ok=None) == {"near:1": 60}


def test_sticky_policies_and_zones_without_a_replica_use_all():
    assert send(balancer_in("eu/a", "rendezvous")) == send(balancer_in("eu/b", "rendezvous"))
    assert set(send(balancer_in("eu/c")).values()) == {20}
