"""Work overlaps, but its results and errors arrive in order, and nested paths never change at the same time."""

import signal
import subprocess
import sys
import threading

import pytest

from loggos.base.run_ahead import REQUESTS_AHEAD_MAX, change_all, run_ahead
from loggos.host.processes import child_environment

DEADLINE_S = 60


def test_work_overlaps_and_results_keep_their_order():
    together = threading.Barrier(REQUESTS_AHEAD_MAX, timeout=DEADLINE_S)

    def double(number):
        together.wait()
        return 2 * number

    numbers = range(2 * REQUESTS_AHEAD_MAX)
    assert [(number, wait()) for number, wait in run_ahead(double, numbers)] == [(number, 2 * number) for number in numbers]


def test_an_error_ends_the_changes_and_none_is_still_under_way():
    changed = []

    def change(number):
        if number == 0:
            raise PermissionError
        changed.append(number)

    with pytest.raises(PermissionError):
        change_all(change, range(100), lambda number: f"/{number}")
    assert sorted(changed) == list(range(1, REQUESTS_AHEAD_MAX))


def test_a_level_begins_only_after_the_one_before_has_succeeded():
    changed = []

    def change(path):
        changed.append(path)
        if path == "/b":
            raise PermissionError

    with pytest.raises(PermissionError):
        change_all(change, ["/a/x", "/a/y", "/a", "/b", "/"], str)
    assert [set(changed[:2]), set(changed[2:])] == [{"/a/x", "/a/y"}, {"/a", "/b"}]


@pytest.mark.process
@pytest.mark.parametrize("call", ["[wait() for _, wait in run_ahead(stall, names())]", "change_all(stall, names(), str)"])
def test_ctrl_c_ends_a_program_whose_requests_get_no_response(call):
    program = f"""
import threading
from loggos.base.run_ahead import change_all, run_ahead

def stall(name):
    threading.Event().wait()

def names():
    yield from "ab"
    raise KeyboardInterrupt

{call}
"""
    ended = subprocess.run([sys.executable, "-c", program], env=child_environment(), capture_output=True, timeout=DEADLINE_S)
    assert ended.returncode == -signal.SIGINT
