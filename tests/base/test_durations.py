"""How lengths of time are written."""

import pytest

from loggos.base.durations import duration_in_ms, time_left


@pytest.mark.parametrize(
    ("left", "shown"), [("2d23h59m", "3 d"), ("3d1h", "3 d"), ("47h59m", "48 h"), ("4m58s", "5 min"), ("90s", "90 s")]
)
def test_the_time_left_is_rounded_to_the_nearest_unit(left, shown):
    assert time_left(float(duration_in_ms(left))) == shown


def test_no_time_is_left_after_the_deadline():
    assert time_left(-5_000) == "0 s"
