"""What the fleet's pages decide without a cluster: the nodes' problems, log offsets and the lines of a chart."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from loggos.client.admin_api import AdminError
from loggos.fleet.api.views import LogCursor, Logs, Output
from loggos.fleet.history.api import History
from loggos.fleet.history.merge import Point, Series
from loggos.ui.cache import ReadCache
from loggos.ui.fleet.logs import TAIL_BYTES, split_lines
from loggos.ui.fleet.node_health import Node
from loggos.ui.fleet.node_problems import node_problems
from loggos.ui.history import Plot, chart_of


def test_problems_of_the_whole_cluster_come_first():
    crashing = {"crash_loops": ["data"], "processes": {"data": {"starts": 9, "why": "exit code 1"}}}
    nodes = [
        Node(1, "a", has_leader=True, status=crashing, use={"disk": 93, "disk_total": 100}),
        Node(2, "b", has_leader=True, status={"writes_refused": "every disk is full: free space"}),
        Node(3, "c", error="timed out", is_seen_by_peers=True),
    ]
    assert [(each.what, each.is_critical) for each in node_problems(nodes)] == [
        ("The cluster refuses writes", True),
        ("Node 1 does not serve topics and files", True),
        ("Node 3 does not respond", False),
        ("The disk of node 1 is 93 % full", False),
    ]


def test_followers_that_reach_only_the_leader_are_a_problem():
    nodes = [Node(n, "", has_leader=True, status={"away": away}) for n, away in ((1, []), (2, [3]), (3, [2]))]
    assert [each.cause for each in node_problems(nodes)] == ["There is no connection between nodes 2 and 3"]


def split(data, remaining=0):
    found = Logs((Output(7, 0, "stderr", data, 0, remaining),), LogCursor({7: (0, len(data))}), False, False, True)
    lines, cursor = split_lines(found, None)
    return [line.text for line in lines], cursor.offsets[7][1]


def test_an_unfinished_line_is_read_again_but_not_for_ever():
    assert split(b"one\ntw") == (["one"], 4)
    assert split(b"tw") == (["tw"], 2)


def test_a_flood_is_skipped_with_a_note():
    assert split(b"one\n", 2**20 + TAIL_BYTES) == (["one", "1 MiB of stderr are skipped to keep up"], 4 + 2**20)


def test_lines_are_added_up_interrupted_and_limited():
    series = [Series("node", str(n), "cpu", "cores", [Point(time_s, n, n, 1, 10) for time_s in (0, 30)]) for n in range(9)]
    history = History(0, 40, 10, 10, [], {}, series)
    assert chart_of(history, "node", Plot("CPU", {"cpu": "all"})).series[0].points == [(0, 36), (10, None), (30, 36)]
    chart = chart_of(history, "node", Plot("CPU", {"cpu": "{}"}))
    assert chart.title == "CPU, the highest 7 of 9" and [each.name for each in chart.series] == list("2345678")


def test_a_denied_check_is_not_repeated_until_the_grants_change():
    def denied():
        raise AdminError("may not", 403)

    with ThreadPoolExecutor(1) as threads:
        cache = ReadCache(threads, lambda: 0.0)
        for load in (denied, lambda: "asked again"):
            with pytest.raises(AdminError):
                cache.read("status", load, 0, 60)
        cache.clear()
        assert cache.read("status", lambda: "granted", 0, 60).value == "granted"


def test_a_terminal_s_codes_are_left_out():
    assert split(b"\x1b[?25l\x1b[01;31m\x1b[Kred\x1b[38:5:2m\n")[0] == ["red"]
