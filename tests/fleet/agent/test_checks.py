"""What checks send, and how a trial weighs requests."""

import asyncio
import random

import pytest

from loggos.fleet.agent.check_failures import text_of
from loggos.fleet.agent.probes import Check, NetworkProbe, checks_of
from loggos.fleet.agent.tally import Tally
from loggos.fleet.managed.names import PROXY
from loggos.fleet.rules.trials import Sample, is_doubtful, lone_failure, pace_failure, traffic_failure
from loggos.fleet.specs.workloads import ProxyTls
from loggos.protocols.service_watch import Outcomes
from tests.fleet.machine.world import World, service


def checks(*routes, others=()):
    world = World(1)
    world.apply(service(routes=routes, ready="tcp"), *others, ticks=1)
    return checks_of(world.machine, world.open()[0])


@pytest.mark.parametrize(
    ("routes", "host", "path"),
    [(["*.a.org"], "www.a.org", "/"), (["*"], "", "/"), (["tcp:5000", "*.a.org", "b.org/api"], "b.org", "/api/")],
)
def test_checks_use_the_most_definite_route(routes, host, path):
    page = checks(*routes).front_page
    assert (page.host, page.target, page.scheme) == (host, path, "http")


def test_a_tcp_route_gets_no_http():
    assert checks("tcp:5000").front_page is None


def test_checks_have_the_scheme_of_the_proxy():
    proxy = service(PROXY, "loggos proxy", is_on_every_node=True, tls=ProxyTls(80, 443))
    assert checks("a.org", others=[proxy]).ready.scheme == "https"


@pytest.mark.parametrize(
    ("path", "expects", "problem"),
    [
        ("/login", "success", "GET /login returned 500"),
        ("/", "success", ""),
        ("/", "page", "GET /login returned 500"),
        ("/away", "page", ""),
        ("/loop", "page", ""),
        ("/invalid", "page", ""),
        ("/login", "response", ""),
    ],
)
def test_redirects_hide_no_error(path, expects, problem):
    redirects = {"/": "/login", "/away": "https://b.localhost/away/x", "/loop": "/loop", "/invalid": "//["}

    async def respond(reader, writer):
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        target = head.split()[1]
        location = redirects.get(target) if "X-Forwarded-Proto: https" in head else f"https://a.localhost{target}"
        status = 400 if "\nHost: a.localhost\r" not in head else 302 if location else 500
        writer.write(f"HTTP/1.1 {status} X\r\nLocation: {location}\r\n\r\n".encode())
        writer.close()

    async def check():
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            return await NetworkProbe("127.0.0.1").failure(port, Check(path, "a.localhost", "http", expects, 60))

    assert text_of(asyncio.run(check())) == problem


@pytest.mark.parametrize(
    ("new", "old", "cause"),
    [
        (Sample(0, 12), Sample(30), "12 of 12 requests, against 0 of 30"),
        (Sample(900, 100), Sample(1_980, 20), "100 of 1,000"),
        (Sample(2, 0, 6, 6_000), Sample(200), "did not answer 6 of 8"),
        (Sample(0, 0, 1, 16_000), Sample(200), "did not answer 1 of 1"),
    ],
)
def test_clearly_worse_traffic_fails(new, old, cause):
    assert cause in traffic_failure(new, old)


@pytest.mark.parametrize(
    ("new", "old"),
    [
        pytest.param(Sample(), Sample(), id="idle"),
        pytest.param(Sample(20, 4), Sample(500), id="cold start"),
        pytest.param(Sample(10_000, 50), Sample(20_000), id="rare errors"),
        pytest.param(Sample(0, 100), Sample(10, 190), id="shared outage"),
        pytest.param(Sample(0, 100), Sample(), id="old replicas unready"),
        pytest.param(Sample(0, 0, 9, 20_000), Sample(18, 0, 18, 25_000), id="long polls"),
        pytest.param(Sample(150, 0, 1, 20_000), Sample(900), id="one slow report"),
    ],
)
def test_other_traffic_passes(new, old):
    assert traffic_failure(new, old) == traffic_failure(new, old, is_final=True) == ""


@pytest.mark.parametrize(("stalls_s", "cause"), [((12,), ""), ((12, 13, 14), ""), ((12, 23), "did not answer 42 of")])
def test_the_queue_of_a_single_stall_prolongs_the_trial_and_only_a_second_stall_fails_it(stalls_s, cause):
    tally = Tally(["new"], ["old"])
    verdicts = []
    for now_s in range(24):
        unanswered = 21 * sum(now_s >= each for each in stalls_s)
        tally.add({"proxy": {"new": Outcomes(15 * now_s, 0, unanswered), "old": Outcomes(35 * now_s)}}, now_s)
        verdicts.append(traffic_failure(tally.new, tally.old, is_final=now_s == 23))
        assert now_s != 12 or is_doubtful(tally.new, tally.old)
    assert not any(verdicts[:-1]) and verdicts[-1].startswith(cause) and bool(verdicts[-1]) == bool(cause)


@pytest.mark.parametrize(
    ("new", "each_old", "reverts"),
    [
        pytest.param(Outcomes(99, 0, 102, 7_000), Outcomes(105, 0, 26, 6_000), False, id="all replicas are overloaded"),
        pytest.param(Outcomes(40, 0, 102, 7_000), Outcomes(105, 0, 26, 6_000), True, id="it serves far fewer requests"),
        pytest.param(Outcomes(99, 0, 102, 16_000), Outcomes(105, 0, 26, 6_000), True, id="its requests hang"),
        pytest.param(Outcomes(99, 102, 0, 0), Outcomes(105, 0, 26, 6_000), True, id="it returns errors"),
        pytest.param(Outcomes(99, 0, 102, 7_000), Outcomes(105, 0, 1, 0), True, id="the old replicas are not overloaded"),
    ],
)
def test_without_a_queue_in_the_proxy_overload_does_not_revert_a_replica_that_serves_as_much_as_the_old_ones(
    new, each_old, reverts
):
    tally = Tally(["new"], ["old1", "old2"])
    tally.add({"proxy": {}})
    tally.add({"proxy": {"new": new, "old1": each_old, "old2": each_old}})
    assert bool(traffic_failure(tally.new, tally.old)) == reverts
    assert bool(traffic_failure(tally.new, tally.old, is_final=True)) == reverts


def test_with_a_queue_in_the_proxy_late_requests_count_although_the_old_replicas_have_some():
    tally = Tally(["new"], ["old"])
    tally.add({"proxy": {}})
    for now_s in (1, 12):
        new = Outcomes(10 * now_s, 0, 9 * now_s, 7_000, has_queue=True)
        tally.add({"proxy": {"new": new, "old": Outcomes(10 * now_s, 0, now_s, 6_000, has_queue=True)}, "idle": {}}, now_s)
    assert "did not answer 108 of 228" in traffic_failure(tally.new, tally.old)


def paced(new_per_s, old_per_s=lambda now_s: 30, is_full=True, growth=1, waiting_ms=200):
    """Return the pace after 30 s beside two old replicas."""
    tally = Tally(["new"], ["old1", "old2"], growth)
    new = old = 0
    for now_s in range(31):
        new += new_per_s(now_s)
        old += old_per_s(now_s)
        counts = {"new": Outcomes(new, 0, 0, waiting_ms, is_full), "old1": Outcomes(old), "old2": Outcomes(old)}
        tally.add({"proxy": counts}, now_s)
    return tally.pace


def test_a_full_replica_that_serves_far_fewer_requests_fails():
    cause = "served only 180 requests in 30 s while more were waiting, against 900 on an average old replica"
    assert pace_failure(paced(lambda now_s: 6)) == cause


@pytest.mark.parametrize(
    "options",
    [
        pytest.param({"new_per_s": lambda now_s: 15}, id="half as fast"),
        pytest.param({"new_per_s": lambda now_s: 1, "is_full": False}, id="it gets few requests"),
        pytest.param({"new_per_s": lambda now_s: 0, "waiting_ms": 0}, id="the proxy prefers its own zone"),
        pytest.param({"new_per_s": lambda now_s: 30 * (now_s > 15)}, id="cold caches"),
        pytest.param({"new_per_s": lambda now_s: 6, "growth": 4}, id="more and smaller replicas"),
        pytest.param({"new_per_s": lambda now_s: 1, "old_per_s": lambda now_s: 500 * (now_s % 5 == 0)}, id="slow pages on both"),
        pytest.param({"new_per_s": lambda now_s: 0, "old_per_s": lambda now_s: 0}, id="shared outage"),
    ],
)
def test_another_pace_neither_prolongs_a_trial_nor_fails_it(options):
    pace = paced(**options)
    assert not pace.lags and not pace_failure(pace)


@pytest.mark.parametrize("lacks_queue", [False, True])
def test_a_lone_replica_is_not_blamed_for_its_full_listen_queue(lacks_queue):
    assert bool(lone_failure(Sample(20, 900, 100, lacks_queue=lacks_queue))) != lacks_queue


def test_a_starved_sample_prolongs_the_trial_and_then_fails_it():
    new, old = Sample(0, 3), Sample(500)
    assert is_doubtful(new, old) and not traffic_failure(new, old)
    assert "3 of 3" in traffic_failure(new, old, is_final=True)


@pytest.mark.parametrize("share", [0.02, 0.1, 0.4])
def test_equal_revisions_are_rarely_distinguished(share):
    dice = random.Random(1)

    def is_reverted():
        new, old = Sample(), Sample()
        for _ in range(10):
            for sample, count in (new, 17), (old, 33):
                failed = sum(dice.random() < share for _ in range(count))
                sample.failed += failed
                sample.succeeded += count - failed
            if traffic_failure(new, old):
                return True
        return False

    assert sum(is_reverted() for _ in range(500)) <= 5


def test_a_tally_sums_all_proxies_from_the_start_of_the_trial():
    tally = Tally(["new"], ["old"])
    tally.add({"a": {"old": Outcomes(1_000)}, "b": {"old": Outcomes(0, 70)}})
    tally.add({"a": {"old": Outcomes(1_005), "new": Outcomes(0, 2)}})
    tally.add({"a": {}, "b": {"old": Outcomes(1, 70), "new": Outcomes(0, 3, 1, 6_000), "other": Outcomes(9)}})
    assert (tally.new, tally.old) == (Sample(0, 5, 1, 6_000, is_one_stall=True, lacks_queue=True), Sample(6, lacks_queue=True))
