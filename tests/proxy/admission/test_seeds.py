"""The limits and the queue in simulated overloads, and in front of healthy services. A test's id names its seed."""

import random
from itertools import pairwise

import pytest

from tests.proxy.admission.scenarios import HEALTHY, SITES, healthy, overload, slower_spike
from tests.proxy.admission.simulator import Visit, arrivals, quantile, simulate
from tests.scale import SCALE

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("seed", range(SCALE))]


@pytest.mark.parametrize(("load", "proxies"), [(1.5, 1), (3, 3), (10, 1)])
@pytest.mark.parametrize("name", SITES)
def test_an_overload_costs_only_the_requests_that_cannot_be_served(name, load, proxies, seed):
    site = SITES[name]
    figures = overload(site, load, proxies, seed)
    assert figures.goodput >= 0.85
    assert figures.p95_s <= max(2, 4 * site.mean_s)
    assert figures.recovery_s <= 10
    assert figures.calm_share >= 0.9


@pytest.mark.parametrize("name", ["two workers", "pool"])
def test_a_crowd_of_single_visitors_gets_fresh_responses(name, seed):
    figures = overload(SITES[name], 3, 1, seed, flooder=None)
    assert figures.goodput >= 0.95
    assert figures.p95_s <= 1


@pytest.mark.parametrize("proxies", [1, 3])
@pytest.mark.parametrize("name", HEALTHY)
def test_a_healthy_service_refuses_nothing_and_is_hardly_slower(name, proxies, seed):
    refused, p99_factor = healthy(HEALTHY[name], proxies, seed)
    assert refused == 0
    assert p99_factor <= 1.1


@pytest.mark.parametrize("proxies", [1, 3])
@pytest.mark.parametrize("draw", range(4))
def test_a_spike_with_a_cold_cache_is_taken_for_a_flood_only_for_a_moment(draw, proxies, seed):
    refused, p99_factor = healthy(lambda dice: slower_spike(dice, 0.05, 0.5), proxies, 4 * seed + draw)
    assert refused == 0
    assert p99_factor <= 2


def test_a_steep_overload_gets_fresh_responses_within_two_seconds(seed):
    dice = random.Random(seed)
    visits = [Visit(at_s, 0.1, patience_s=5) for at_s in (*arrivals(dice, 10, 0, 5), *arrivals(dice, 200, 5, 10))]
    simulate(visits, seed, workers=2, proxies=3)
    assert min(each.sent_s for each in visits if each.at_s > 6) < 7


def test_a_sudden_flood_leaves_no_backlog_in_a_pool_that_outlasts_the_visitors_patience(seed):
    dice = random.Random(seed)
    times = [*arrivals(dice, 15, 0, 10), *arrivals(dice, 300, 10, 15)]
    visits = [Visit(at_s, 0.1 * dice.uniform(0.5, 1.5), patience_s=5, uses_pool=True) for at_s in times]
    simulate(visits, seed, pool=3, proxies=3)
    assert not [each for each in visits if each.outcome == "left" and each.sent_s < 11]


def test_a_slow_page_that_many_visitors_ask_for_leaves_workers_for_the_others(seed):
    dice = random.Random(seed)
    slow = [Visit(at_s, dice.uniform(0.5, 1.5), b"/report", patience_s=5) for at_s in arrivals(dice, 20, 5, 60)]
    fast = [Visit(at_s, 0.01, patience_s=5) for at_s in arrivals(dice, 10, 0, 60)]
    simulate(slow + fast, seed, workers=4)
    assert sum(each.outcome == "served" for each in fast) >= 0.9 * len(fast)


@pytest.mark.parametrize("places", ["workers", "pool"])
def test_service_returns_soon_after_a_stall_during_which_visitors_left(places, seed):
    dice = random.Random(seed)
    visits = [Visit(at_s, 0.1, patience_s=5, uses_pool=places == "pool") for at_s in arrivals(dice, 15, 0, 90)]
    for visit in [each for each in visits if each.at_s > 20][:2]:
        visit.work_s = 30
    simulate(visits, seed, **{places: 2})
    assert max(each.at_s for each in visits if each.outcome != "served") < 60


def test_a_pool_whose_database_slows_down_serves_what_it_can(seed):
    times = arrivals(random.Random(seed), 40, 0, 80)
    visits = simulate([Visit(at_s, 0.05 if at_s < 20 else 0.2, patience_s=5, uses_pool=True) for at_s in times], seed, pool=4)
    assert sum(each.outcome == "served" for each in visits if 40 <= each.at_s < 80) >= 0.85 * 20 * 40


def test_a_few_dozen_patient_requests_are_served_however_steadily_they_pile_up(seed):
    visits = simulate([Visit(number / 15, 0.1) for number in range(130)], seed, workers=1)
    assert {each.outcome for each in visits} == {"served"}


@pytest.mark.parametrize("clients", [45, 200])
def test_patient_clients_that_each_wait_for_their_response_are_not_passed_over_for_long(clients, seed):
    dice = random.Random(seed)
    rows = [[Visit(dice.uniform(0.01, 0.2), 0.2, client=each, uses_pool=True) for _ in range(20)] for each in range(clients)]
    for row in rows:
        row[0].at_s = 5 + dice.uniform(0, 2)
        for visit, successor in pairwise(row):
            visit.successor = successor
    before = [Visit(at_s, 0.2, uses_pool=True) for at_s in arrivals(dice, 5, 0, 5)]
    simulate(before + [row[0] for row in rows], seed, pool=4)
    visits = [visit for row in rows for visit in row]
    assert {each.outcome for each in visits} == {"served"}
    assert max(each.latency_s for each in visits) < clients / 20 + 8  # the wait without a limit, and a few seconds


def test_clients_that_each_keep_many_requests_waiting_get_equal_shares(seed):
    visits = [Visit(0, 0.1, client=client) for client, count in (("large", 300), ("small", 100)) for _ in range(count)]
    simulate(visits, seed, workers=2)
    assert quantile((each.ended_s for each in visits if each.client == "small"), 1) == pytest.approx(10, abs=1)
