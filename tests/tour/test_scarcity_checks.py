"""Each check of the chapter on an overload and a full disk can fail."""

from dataclasses import replace

import pytest

from loggos.tour.scarcity_checks import FullDisk, Overload, ScarcityHistory, run_checks, scarcity_body

LOAD = Overload(capacity_per_s=20, sent_per_s=60, served_per_s=19, verdict="Requests wait for the workers of site.web")
DISK = FullDisk(stored_mib=256, cause="Most of the space is taken by the bucket videos", is_serving=True, remedy="<rm>")


@pytest.mark.parametrize(
    ("load", "disk", "failed"),
    [
        ({}, {}, []),
        ({"served_per_s": 1}, {}, [0]),
        ({"verdict": "Node 1 is short of CPU"}, {}, [1]),
        ({"restarts": 1}, {}, [2]),
        ({}, {"cause": "Most of the space is taken by files outside Loggos"}, [3]),
        ({}, {"is_serving": False}, [4]),
    ],
)
def test_a_check_fails_on_its_own_evidence(load, disk, failed):
    history = ScarcityHistory(replace(LOAD, **load), replace(DISK, **disk))
    checks = run_checks(history)
    assert [position for position, check in enumerate(checks) if not check.holds] == failed
    assert "<rm>" not in scarcity_body(history, checks)


def test_without_a_small_disk_nothing_is_claimed_about_one():
    history = ScarcityHistory(LOAD)
    assert "filled" not in scarcity_body(history, run_checks(history))
