"""The conditions of the skip ledger can be evaluated. Some of them download or build a peer, which takes minutes at first."""

from pathlib import Path

import pytest

from tests.skip_ledger import CONDITIONS, parse

pytestmark = pytest.mark.slow


def test_every_condition_of_the_ledger_is_true_or_false():
    rows = parse((Path(__file__).parents[1] / "skips.txt").read_text(encoding="utf-8"))
    assert all(isinstance(CONDITIONS[row.when](), bool) for row in rows)
