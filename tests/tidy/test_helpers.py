"""The helpers with which all tests wait, and search for processes."""

import socket
import subprocess

import psutil

from tests.live_processes import listening_addresses, matching, with_word
from tests.waiting import COSTLY_POLL_S, POLL_S, longest_pause_s


def test_a_costly_check_is_followed_by_a_longer_pause_up_to_a_limit():
    assert [longest_pause_s(check_s) for check_s in (0.001, 0.025, 10)] == [POLL_S, 0.1, COSTLY_POLL_S]


def test_a_process_that_ends_after_the_listing_is_left_out():
    own = psutil.Process()
    with subprocess.Popen(["sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()  # it has its command line
        listed = [psutil.Process(child.pid), own]
        assert listed[0] in with_word(listed, "line")
    assert matching(listed, psutil.Process.cmdline) == [own]
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert server.getsockname() in listening_addresses(listed)
