"""The order in which the writers of a disk stop."""

from itertools import pairwise

import pytest

from loggos.base.disk_ladder import DiskLadder


@pytest.mark.parametrize("volume_mib", [16, 200, 512, 1_500, 6_144, 20_000, 4_000_000])
def test_the_order_is_the_same_on_every_volume(volume_mib):
    ladder = DiskLadder.of(volume_mib << 20)
    assert all(higher > lower > 0 for higher, lower in pairwise(ladder))
    assert ladder.databases + ladder.margin < ladder.warning < volume_mib << 20


def test_the_thresholds_that_the_manual_names():
    ladder = DiskLadder.of(100 << 30)
    assert [each >> 20 for each in ladder] == [10_240, 1_024, 784, 320, 256, 192, 96, 64]
    assert (ladder.margin >> 20, ladder.ballast >> 20) == (128, 128)


@pytest.mark.parametrize("volume_mib", [16, 200, 512, 768, 1_000, 1_500, 20_000])
def test_the_ballast_gives_the_archive_and_the_log_space(volume_mib):
    ladder = DiskLadder.of(volume_mib << 20)
    assert ladder.freeing < ladder.ballast < ladder.databases
