"""Requests per second out of whatever was measured."""

from __future__ import annotations

import numpy as np
import pytest

from loggos.base.errors import InputError
from loggos.planner.observe.findings import Observation
from loggos.planner.observe.promql_windows import check_window_coverage
from loggos.planner.observe.request_rate import request_rate, resample_by_option
from loggos.planner.observe.stated_units import with_units
from loggos.planner.observe.units import rate_period_s
from loggos.planner.types import Series

TIMES = 1.7e9 + 60.0 * np.arange(20)


def series(values: object, unit: str = "", name: str = "load", **labels: str) -> Series:
    return Series(name, unit, TIMES, np.asarray(values, dtype=np.float64) * np.ones(20), labels, "file")


@pytest.mark.parametrize(
    ("unit", "seconds"),
    [("1/s", 1), ("req/s", 1), ("requests per second", 1), ("rps", 1), ("rpm", 60), ("1/min", 60), ("req/minute", 60),
     ("/h", 3600), ("per hour", 3600),
      ("calls/day", 86400), ("%", None), ("ms", None), ("B/s", None), ("MB/s", None), ("°C", None)],
)  # fmt: skip
def test_units_of_rates(unit: str, seconds: float | None) -> None:
    assert rate_period_s(unit) == seconds


def test_a_rate_is_brought_to_the_second_and_that_is_said() -> None:
    rate, said = request_rate(Observation((series(600, "rpm"),)), None)
    assert rate.values[0] == 10 and rate.unit == "1/s" and "divided by 60" in str(said[0])
    rate, _ = request_rate(Observation((series(600, name="requests_per_minute"),)), None)
    assert rate.values[0] == 10
    with pytest.raises(InputError, match="load has no unit"):
        request_rate(Observation((series(600),)), None)


@pytest.mark.parametrize("unit", ["%", "ms", "B", "°C"])
def test_what_is_no_number_of_requests_is_refused(unit: str) -> None:
    with pytest.raises(InputError, match="not a request rate"):
        request_rate(Observation((series(5, unit),)), None)
    with pytest.raises(InputError, match="not a request rate"):
        request_rate(Observation((series(5, unit, host="a"), series(5, unit, host="b"))), None, others=True)


@pytest.mark.parametrize("name", ["cpu", "bytes_sent", "p99 latency", "load_ratio", "Temperatur °C"])
def test_a_name_can_say_that_it_is_no_number_of_requests(name: str) -> None:
    with pytest.raises(InputError, match="by its name it is not a request rate"):
        request_rate(Observation((series(5, name=name),)), None)
    with pytest.raises(InputError, match="not a request rate"):
        request_rate(Observation((series(5, name=f"{name} of requests"),)), None)
    assert request_rate(with_units(Observation((series(5, name=name),)), {name: "1/s"}), None)[0].values[0] == 5


@pytest.mark.parametrize("name", ["req/hour", "Anfragen pro Stunde", "requêtes par heure", "requests_per_h"])
def test_a_name_can_say_the_time_in_the_words_of_some_countries(name: str) -> None:
    rate, said = request_rate(Observation((series(7200, name=name),)), None)
    assert rate.values[0] == 2 and "is in 1/h: divided by 3600" in str(said[0])


def test_places_are_added_up_and_other_names_are_not() -> None:
    two = series(3, "1/s", host="a"), series(4, "1/s", host="b")
    rate, said = request_rate(Observation(two), None)
    assert rate.values.tolist() == [7.0] * 20 and "labelled by host, are added up" in str(said[-1])
    assert request_rate(Observation(two), 'load{host="b"}')[0].values[0] == 4
    with pytest.raises(InputError, match="name one with --series"):
        request_rate(Observation((*two, series(1, name="errors"))), None)


def test_counters_are_known_by_what_they_do() -> None:
    counted = 100.0 * np.arange(1, 21)
    counted[12:] -= counted[11]
    rate, said = request_rate(Observation((series(counted),)), None)
    assert rate.values.tolist() == pytest.approx([100 / 60] * 19) and "treated as a counter" in str(said[0])
    gauge = series(100 + 50 * np.sin(np.arange(20)), name="open_connections_count")
    assert request_rate(Observation((gauge,), metric_types={gauge.name: "counter"}), None, others=True)[0].values.max() > 100


def test_other_steps_are_taken_as_said() -> None:
    counted = series(np.arange(20))
    for said, values in {"5min": [4.0, 9.0, 14.0, 19.0], "300:mean": [2.0, 7.0, 12.0, 17.0], "0.25h:min": [0.0, 15.0]}.items():
        found, _ = resample_by_option(Series("load", "1/s", TIMES - TIMES[0], counted.values), said)
        assert found.values.tolist() == values
    for said in ("often", "1h:mode", "0s", "5 apples"):
        with pytest.raises(InputError):
            resample_by_option(counted, said)


def test_a_window_shorter_than_the_step_is_said() -> None:
    (said,) = check_window_coverage("sum(rate(http_requests_total[5m]))", 3600)
    assert "a window of 5 min, evaluated every 1 h, sees 8% of the time" in said.what and "[60m]" in said.advice
    for query in ("sum(rate(x[1h]))", "max_over_time(sum(rate(x[5m]))[1h:5m])", "up"):
        assert check_window_coverage(query, 3600) == ()


def test_ms_is_not_the_plural_of_minutes() -> None:
    load = Series("load", "1/s", 0.25 * np.arange(8), np.arange(8.0))
    assert resample_by_option(load, "500ms")[0].values.tolist() == [1, 3, 5, 7]
    assert resample_by_option(load, "1s500ms")[0].values.tolist() == [5, 7]
    assert (rate_period_s("req/ms"), rate_period_s("req/mins")) == (0.001, 60)


def test_ms_in_a_name_is_a_rate_only_after_per() -> None:
    with pytest.raises(InputError):
        request_rate(Observation((series(2, name="latency / ms"),)), None)
    assert request_rate(Observation((series(2, name="requests_per_ms"),)), None)[0].values.tolist() == [2_000] * 20
