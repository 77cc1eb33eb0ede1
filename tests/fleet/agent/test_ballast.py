"""When the ballast file is created and deleted."""

import os

import pytest

from loggos.base.disk_ladder import DiskLadder
from loggos.fleet.agent.ballast import Ballast

LADDER = DiskLadder.of(16 << 20)
AMPLE = 10 << 20


@pytest.mark.parametrize(
    ("free_bytes", "is_kept"),
    [
        ([AMPLE], True),
        ([LADDER.reserve + LADDER.ballast], False),
        ([AMPLE, LADDER.transactions, LADDER.transactions], True),
        ([AMPLE, LADDER.log, LADDER.log // 2, 0], True),
        ([AMPLE, LADDER.log, LADDER.log - 1], False),
        ([AMPLE, 0], True),  # the program that fills the disk may still be running
        ([AMPLE, 0, AMPLE, 0], True),
        ([AMPLE, 0, 0], False),
        ([AMPLE, 0, 0, LADDER.reserve], False),
        ([AMPLE, 0, 0, AMPLE], True),
    ],
)
def test_the_ballast_follows_the_free_space(tmp_path, free_bytes, is_kept):
    ballast = Ballast(tmp_path / "ballast")
    for each in free_bytes:
        ballast.check(each, LADDER)
    sizes = [path.stat().st_size for path in tmp_path.iterdir()]
    assert sizes == ([LADDER.ballast] if is_kept and hasattr(os, "posix_fallocate") else [])
