"""The sweep of commands keeps running, and notices a wrong result."""

import subprocess
import sys
from pathlib import Path

import pytest
from bench.commands.sweep.case import Expect, items


def test_a_result_that_lacks_an_item_or_keeps_one_is_wrong():
    assert Expect.ALL.is_met(" ".join(items(3)), 3)
    assert not Expect.ALL.is_met(" ".join(items(3)[1:]), 3)
    assert not Expect.NONE.is_met(items(1)[0], 3)
    assert not Expect.PAGE.is_met("", 3)
    assert Expect.TOTAL.is_met("1,000 files", 1_000) and not Expect.TOTAL.is_met("10000 files", 1_000)


@pytest.mark.slow
@pytest.mark.process
def test_commands_calls_and_pages_are_right_at_tiny_sizes():
    words = ["bench.commands.sweep", "--only", "locks", "members", "--share", "0.02", "--repeats", "1"]
    done = subprocess.run([sys.executable, "-m", *words], cwd=Path(__file__).parents[2], capture_output=True, text=True)
    rows = [line.split("  ")[0] for line in done.stdout.splitlines() if "×" in line and "PROBLEM" not in line]
    assert rows == ["Cluster.members", "lock ls /locks", "page /locks"], done.stdout + done.stderr
