"""Ports for clusters: tests of one machine do not meet on them."""

from __future__ import annotations

from loggos.testing.supervisor import BLOCK, reserve_ports
from tests.reserved_ports import KEPT, reserved_base


def test_ports_are_kept_from_others_before_anybody_listens_there() -> None:
    one, base = reserve_ports(1)
    with one:
        other, elsewhere = reserve_ports(1)
        with other:
            assert abs(elsewhere - base) >= BLOCK


def test_the_ports_of_a_cluster_that_has_not_started_are_not_given_to_another() -> None:
    assert len({reserved_base(3) for _ in range(KEPT)}) == KEPT
