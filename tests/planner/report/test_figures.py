"""Long series as few points."""

from loggos.planner.report.figures import downsample_max, rows_per_span


def test_a_line_of_peaks_reaches_its_last_time_without_a_dip():
    daily = [(float(hour), float(hour % 24)) for hour in range(24 * 10 + 3)]
    found = downsample_max(daily, 24)
    assert {value for _, value in found} == {23.0}
    assert (found[0][0], found[-1][0]) == (0.0, daily[-1][0])
    assert downsample_max(daily, 1) == daily


def test_series_of_other_steps_get_points_equally_far_apart():
    minutes, hours = ([(float(at), 1.0) for at in range(0, 864_000, step)] for step in (60, 3_600))
    assert [rows_per_span(86_400, rows) for rows in (minutes, hours, [])] == [1_440, 24, 1]
