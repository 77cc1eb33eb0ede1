"""The trend on seeded histories: it warns of growth in time and once, and of nothing else."""

import math
from random import Random

import pytest

from loggos.capacity.planning.trend import DAY_S, HOUR_S, earliest_trend
from tests.capacity.planning.disks import DAY, HARMLESS, HOUR, backup, filling, replay, warnings


def hourly(values):
    return {HOUR_S * hour: value for hour, value in enumerate(values)}


@pytest.mark.slow
@pytest.mark.parametrize("shape", HARMLESS, ids=lambda shape: shape.__name__)
def test_what_does_not_grow_raises_no_warning(shape):
    assert not warnings(replay(shape(Random(2), 3 * DAY), 2 * DAY, 19))


@pytest.mark.parametrize("length", [1, 3, 5])
def test_one_upload_raises_no_warning_at_any_minute(length):
    assert not warnings(replay([40 + 40 * min(max(minute - 30, 0) / length, 1) for minute in range(2 * HOUR)], 0, 1))


@pytest.mark.parametrize(("quiet", "hours", "lead"), [(0, 4, 3), (9 * DAY, 4, 3), (0, 24, 8), (30 * DAY, 360, 7 * 24)])
def test_growth_is_reported_in_time_and_once(quiet, hours, lead):
    [began] = warnings(replay(filling(Random(1), quiet, hours * HOUR), quiet, hours * HOUR // 40))
    assert quiet + hours * HOUR - began >= lead * HOUR


def test_growth_in_bursts_is_reported_once():
    [began] = warnings(replay([40 + 3.75 * (minute // 15) for minute in range(4 * HOUR)], 0, 2))
    assert began <= 100


@pytest.mark.slow
def test_a_nightly_backup_does_not_hide_other_growth():
    values = [each + max(minute - 3 * DAY, 0) / 5 for minute, each in enumerate(backup(Random(1), 3 * DAY + 4 * HOUR))]
    assert warnings(replay(values, 3 * DAY, 4))[0] < 3 * DAY + 2 * HOUR


def test_growth_is_reported_again_after_space_was_freed_by_hand():
    values = [*[40] * DAY, *(40 + minute % (3 * HOUR) / 4 for minute in range(6 * HOUR))]
    assert len(warnings(replay(values, DAY, 4))) == 2


def test_a_warning_outlasts_a_pause_but_not_the_end_of_the_growth():
    values = [40 + min(minute, 2 * HOUR) / 4 for minute in range(10 * HOUR)]
    checks = dict(replay(values, 0, 5))
    assert checks[151] and not checks[max(checks)] and len(warnings(iter(checks.items()))) == 1


def test_the_earliest_trend_counts():
    slow = [30 + hour / 24 for hour in range(30 * 24)]
    assert earliest_trend(hourly(slow), 90).until_s == pytest.approx(30 * DAY_S, rel=0.01)
    trend = earliest_trend(hourly([*slow, 63, 66, 69, 72]), 90)
    assert trend.is_urgent and trend.until_s == pytest.approx(6 * HOUR_S)


@pytest.mark.parametrize("values", [[], [50], [0] * 100, [50, 80], range(100, 0, -1)])
def test_there_is_no_trend_without_growth(values):
    assert earliest_trend(hourly(values), 90) is earliest_trend(hourly(values), 90, is_known=True) is None


def test_a_step_in_the_middle_of_a_day_is_no_trend():
    assert earliest_trend(hourly([*[40] * 36, 60, *[80] * 35]), 90) is None


def test_a_warning_outlasts_a_nightly_cleanup_that_does_not_keep_up():
    assert len(warnings(replay(filling(Random(1), 9 * DAY, 3 * DAY, 15), 9 * DAY, HOUR))) == 1


@pytest.mark.parametrize("minutes", [2, 10, 60])
@pytest.mark.parametrize(("start", "end", "warns"), [(10, 30, False), (20, 60, False), (60, 70, False), (20, 200, True)])
def test_growth_that_levels_off_is_reported_only_if_it_would_pass_the_limit(minutes, start, end, warns):
    values = [end - (end - start) * math.exp(-minute / minutes) for minute in range(2 * HOUR)]
    assert bool(warnings(replay(values, 0, 2))) == warns


def test_the_first_day_of_a_sawtooth_raises_no_warning():
    assert not warnings(replay([50 + 30 * (minute % DAY) / DAY for minute in range(2 * DAY)], 0, 30))


@pytest.mark.slow
def test_a_collector_that_keeps_a_disk_between_80_and_85_percent_raises_no_warning():
    """As in https://github.com/prometheus-operator/kube-prometheus/issues/294."""
    assert not warnings(replay([80 + 5 * (minute % (6 * HOUR)) / (6 * HOUR) for minute in range(3 * DAY)], 0, 40))


@pytest.mark.parametrize("jump_s", [5 * HOUR_S, 3 * DAY_S, 30 * DAY_S])
def test_a_step_across_a_jump_of_the_clock_is_no_trend(jump_s):
    for hours in (1, 3, 30, 80):
        after = {200 * HOUR_S + jump_s + time_s: 70 for time_s in range(0, hours * HOUR_S, 300)}
        assert earliest_trend(hourly([40] * 200) | after, 90) is None
