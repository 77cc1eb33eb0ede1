import numpy as np
import pytest

from loggos.planner.observe.findings import FindingLog
from loggos.planner.observe.request_aggregation import RequestAggregator


def test_requests_without_a_duration_do_not_lower_the_latency():
    aggregator = RequestAggregator("log", 10.0)
    aggregator.add(np.array([1.0, 2.0]), durations_s=np.array([0.2, np.nan]))
    values = {series.name: list(series.values) for series in aggregator.observation(FindingLog()).series}
    assert values["latency"] == [0.2]
    assert values["in flight"] == [pytest.approx(0.04)]
