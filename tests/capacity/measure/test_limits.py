"""What a measurement concludes from the use of CPU."""

import pytest

from loggos.capacity.measure.limits import own_limit, unlike_cost_s


@pytest.mark.parametrize(
    ("cores", "limit_cores", "busy_share", "limit"),
    [(0.24, 0.25, 0.3, "cpu_limit"), (1.0, 0, 0.9, "cpu"), (0.5, 0, 0.95, "node"), (0.05, 0.25, 0.95, "waiting")],
)
def test_the_limit_of_a_saturated_replica(cores, limit_cores, busy_share, limit):
    assert own_limit(cores, limit_cores, busy_share) == limit


@pytest.mark.parametrize(
    ("cpu_s", "requests", "unlike_s"), [(10, 100, 0.1), (0.1, 100, 0.001), (2, 100, 0), (10, 3, 0), (0, 100, 0)]
)
def test_paths_that_cost_much_more_or_less_than_the_visitors_pages_are_noticed(cpu_s, requests, unlike_s):
    assert unlike_cost_s(cpu_s, requests, 0.01) == pytest.approx(unlike_s)
