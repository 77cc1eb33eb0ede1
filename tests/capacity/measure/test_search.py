"""The search finds the capacity of simulated queues."""

import random

import pytest

from loggos.capacity.measure.procedure import NOTED_DRIFT
from loggos.capacity.measure.queue_model import QueueModel, Request, Step
from loggos.capacity.measure.search import Search
from loggos.fleet.specs.goal import Goal
from tests.capacity.measure.queues import QUEUES, THREE, Queue, bad_share
from tests.scale import SCALE


def check_accuracy(name, seeds):
    queue, true = QUEUES[name]
    for seed in seeds:
        spare = queue.search(seed, 0.25 / (queue.service_s + queue.delay_s), 1000, is_gentle=False)
        live = queue.search(seed, 0.4 * true, 1000, is_gentle=True)
        spread = queue.search(seed, 0.4 * true, 1000, is_gentle=True, shares=THREE)
        for search in spare, live, spread:
            assert search.capacity.per_s == pytest.approx(true, rel=0.25) and not search.capacity.is_lower_bound, seed
        # These are shares of the replica's requests, without the proxy's own budget, which is what protects them from a
        # replica that suddenly slows down.
        assert queue.drift or max(bad_share(live, queue), bad_share(spread, queue)) <= 0.03, seed


@pytest.mark.parametrize("name", ["M/D/1, tight", "M/M/1"])
def test_the_capacity_of_a_simple_queue_is_found(name):
    check_accuracy(name, [0])


@pytest.mark.slow
@pytest.mark.parametrize("name", QUEUES)
def test_the_capacity_of_each_queue_is_found(name):
    check_accuracy(name, range(SCALE))


def test_the_model_agrees_with_the_formula_for_m_m_1_at_a_rate_that_it_has_not_seen():
    queue = Queue(1, 0.01, 1, 0.1)
    step = Step(50, queue.serve(50, 400, random.Random(0)), 0, 400)
    assert QueueModel([step], 70).bad_share(0.1) == pytest.approx(0.0498, rel=0.3)  # exp(-(100 - 70) * 0.1)


def steps_at_speeds(speeds, rate):
    dice = random.Random(0)
    return [Step(rate, Queue(1, 0.01 / speed, 0.1, 0.3).serve(rate, 8, dice), 0, 8) for speed in speeds]


def test_a_replica_is_rated_by_its_slow_stretches():
    """It serves 80 requests/s in a quarter of the time, so it cannot take more, although it serves 110 on average."""
    model = QueueModel(steps_at_speeds([0.8, 1.1, 1.2, 1.3] * 2, 70), 80)
    assert model.bad_share(0.3) > 0.01 and model.drift > NOTED_DRIFT


def test_a_steady_replica_has_no_drift():
    assert QueueModel(steps_at_speeds([1.0] * 8, 60), 80).drift == 0


def test_a_replica_that_is_slow_only_in_its_first_seconds_is_rated_by_the_rest():
    (queue, true), dice = QUEUES["M/D/1"], random.Random(0)
    cold = queue._replace(service_s=2 * queue.service_s)
    search = Search(queue.goal, Step(25, cold.serve(25, 4, dice), 0, 4), 1000, is_gentle=False, is_cold=True)
    for replica in [cold] + [queue] * 10:
        rate, span_s, cap = search.next_trial()
        search.add(Step(rate, replica.serve(rate, span_s, dice, cap), 0, span_s, cap))
    assert search.capacity.per_s == pytest.approx(true, rel=0.1)


def test_a_cap_that_has_fallen_to_one_rises_again():
    queue, dice = QUEUES["M/D/4"][0], random.Random(0)
    search = Search(queue.goal, Step(20, queue.serve(20, 8, dice, 1), 0, 8, 1), 1000, is_gentle=True)
    assert search.next_trial().in_flight_max > 1


def test_a_latency_near_the_objective_does_not_keep_the_search_at_low_rates():
    queue, true = QUEUES["M/D/32"]
    assert queue.search(8, 1.25, 1000, is_gentle=False).capacity.per_s > 0.75 * true


def test_too_little_load_gives_a_lower_bound_and_ends_early():
    search = QUEUES["M/D/1"][0].search(0, 5, 12, is_gentle=True)
    assert search.is_done and search.capacity[:2] == (12, True) and len(search.steps) < 8


def test_a_replica_that_is_too_slow_even_when_idle_has_no_capacity():
    assert Queue(4, 0.2, 0, 0.1).search(0, 2, 1000, is_gentle=False).capacity.per_s == 0


def test_failures_that_depend_on_the_rate_and_not_on_a_queue_are_a_limit():
    def step(rate, span_s):
        requests = Queue(50, 0.01, 0, 1).serve(rate, span_s, dice)
        return Step(rate, [Request(each.sent_s, each.latency_s, dice.random() < 60 / rate) for each in requests], 0, span_s)

    dice = random.Random(0)
    search = Search(Goal(), step(20, 4), 1000, is_gentle=False)
    for _ in range(16):
        search.add(step(*search.next_trial()[:2]))
    assert search.capacity.per_s == pytest.approx(60, rel=0.25)
