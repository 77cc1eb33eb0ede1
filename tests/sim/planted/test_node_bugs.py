"""The known seeds find every bug that is planted above the log: in the node, in coordination and in changes of membership."""

import pytest

from tests.sim.planted import coordination_bugs, member_bugs, node_bugs
from tests.sim.planted.replay import assert_all_found

pytestmark = pytest.mark.slow


def test_node_bugs_are_found() -> None:
    assert_all_found(node_bugs.BUGS)


def test_coordination_bugs_are_found() -> None:
    assert_all_found(coordination_bugs.BUGS)


def test_membership_bugs_are_found() -> None:
    assert_all_found(member_bugs.BUGS)
