"""The known seeds find every bug that is planted in consensus and storage."""

import pytest

from tests.sim.planted import consensus_bugs, storage_bugs
from tests.sim.planted.replay import assert_all_found

pytestmark = pytest.mark.slow


def test_consensus_bugs_are_found() -> None:
    assert_all_found(consensus_bugs.BUGS)


def test_storage_bugs_are_found() -> None:
    assert_all_found(storage_bugs.BUGS)
