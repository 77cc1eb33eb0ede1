"""Ports for clusters: tests of one machine do not meet on them."""

from __future__ import annotations

from loggos.testing.supervisor import BLOCK, reserve_ports


def test_ports_are_kept_from_others_before_anybody_listens_there() -> None:
    one, base = reserve_ports(1)
    with one:
        other, elsewhere = reserve_ports(1)
        with other:
            assert abs(elsewhere - base) >= BLOCK
