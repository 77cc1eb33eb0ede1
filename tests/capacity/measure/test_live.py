"""Whether a measurement can use the visitors' requests."""

from loggos.capacity.measure.gauges import Visits
from loggos.capacity.measure.live import why_unfit
from loggos.fleet.specs.goal import Goal


def test_requests_are_not_shifted_between_replicas_that_are_all_full():
    before = Visits(5, 1_000, delayed=500)
    assert why_unfit(Visits(10, 1_100, delayed=510).since(before), Goal()) == ""
    assert why_unfit(Visits(10, 1_100, delayed=590).since(before), Goal()).startswith("90 % of its requests already wait")
