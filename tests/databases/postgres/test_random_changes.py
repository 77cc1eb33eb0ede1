"""A seed orders every kind of change to one database. The test's id has the seed, and `-s` prints the steps."""

import time
from random import Random

import pytest

from tests.databases.postgres.kit import needs_postgres
from tests.databases.postgres.test_recovery import explained
from tests.databases.postgres.walk import CHANGES, Walk, small_disks
from tests.fleet.running import running_fleet
from tests.scale import SCALE
from tests.skip_ledger import may_mount

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(2_400), needs_postgres]


@pytest.mark.parametrize("seed", range(SCALE))
def test_writes_resume_after_every_change_and_no_acknowledged_commit_is_lost(tmp_path, seed):
    if not may_mount():
        pytest.skip("mounting a tmpfs is not permitted here")
    random = Random(seed)
    with explained(running_fleet(3, secure=True)) as fleet, small_disks(fleet) as disks:
        walk = Walk(fleet, tmp_path, disks, random)
        with walk.writer.running():
            walk.check()
            for change in random.sample(CHANGES, len(CHANGES)):
                print(time.strftime("%X"), change.__name__, flush=True)
                change(walk)
                walk.check()
