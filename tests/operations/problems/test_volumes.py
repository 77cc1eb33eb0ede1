"""When a volume counts as filling."""

import pytest

from loggos.fleet.volumes.views import VolumeView
from loggos.operations.checks.volumes import confirmed_problems, filling_problems


def volume(used_gib, size_gib=100, free_gib=1_000):
    sizes = (size_gib << 30, used_gib and used_gib << 30, free_gib << 30)
    return VolumeView(1, "db/0/data", "db", 0, "data", 1, "attached", 1, *sizes, True, False, "", 0)


@pytest.mark.parametrize(
    ("measured", "begins", "lasts"),
    [
        (volume(79), False, False),
        (volume(82), False, True),
        (volume(86), True, True),
        (volume(None), False, True),
        (volume(86, size_gib=0), False, False),
        (volume(9, free_gib=1), True, True),
        (volume(0, free_gib=0), True, True),
    ],
)
def test_a_volume_fills_its_size_or_its_disk(measured, begins, lasts):
    assert bool(filling_problems([measured], [])) == begins
    assert bool(filling_problems([measured], filling_problems([volume(99)], []))) == lasts


@pytest.mark.parametrize(("used_gib", "causes"), [([10], []), ([97, 10], []), ([90, 97], ["97 GiB of 100 GiB"])])
def test_a_problem_rests_on_the_measurement_that_the_first_reading_has_begun(used_gib, causes):
    """A runner answers with a large volume's last measurement, which may be from before its space was freed."""
    readings = [[volume(each)] for each in used_gib]
    found = confirmed_problems(lambda: filling_problems(readings.pop(0), []), pause_s=0)
    assert ([each.cause.rpartition("uses ")[2] for each in found], readings) == (causes, [])
