"""What is reported while a problem gets worse, or is about to end."""

import pytest
from msgspec.structs import replace

from loggos.operations.problems.kinds import problem
from loggos.operations.problems.messages import NodeReport
from loggos.operations.problems.model import Severity
from loggos.operations.problems.nodes import Peer, status_problems, unchecked_by
from tests.operations.alerts.test_dispatcher import DispatcherCluster


@pytest.mark.parametrize(
    ("mild", "severe"),
    [
        ("disk_nearly_full", "disk_full"),
        ("process_down", "crash_loop"),
        ("partitions_under_replicated", "partitions_offline"),
        ("service_degraded", "service_down"),
        ("service_degraded", "service_crash_loop"),
        ("table_stalled", "table_missing_records"),
        ("table_errors", "table_unreadable"),
    ],
)
def test_a_problem_is_not_resolved_by_getting_worse(mild, severe):
    cluster = DispatcherCluster(after_s=0)
    cluster.run(100, problem(mild, 1, "", "", ""), problem(mild, 2, "", "", ""))
    assert cluster.run(100, problem(severe, 1, "", "", "")) == [f"firing {severe}:1, resolved {mild}:2"]
    assert cluster.run(100) == [f"resolved {mild}:1, resolved {severe}:1"]


@pytest.mark.parametrize("serves", [False, True])
def test_a_crash_loop_says_whether_the_process_serves(serves):
    status = {"crash_loops": ["data"], "processes": {"data": {"starts": 4, "why": "exit"}}, "data_process_serves": serves}
    (found,) = status_problems(status)
    assert ("does not serve" not in found.what) == serves


def outage(*keys):
    consequences = tuple(problem(*key.split(":"), "", "", "") for key in keys)
    return replace(problem("node_down", 3, "", "", ""), consequences=consequences)


@pytest.mark.parametrize("known", [0, 1, 300])
def test_a_late_critical_consequence_is_sent_once_after_its_delay(known):
    cluster = DispatcherCluster()
    first = [f"partitions_offline:{number}" for number in range(known)]
    assert cluster.run(330, outage(*first)) == ["firing node_down:3"]
    worse = outage(*first, "service_down:web")
    assert cluster.run(290, worse) == []
    assert cluster.run(100, worse) == ["firing node_down:3"]
    assert cluster.run(20, outage(*first)) + cluster.run(400, worse, leader=2) == []


def test_only_a_consequence_that_is_worse_and_not_silenced_is_news():
    cluster = DispatcherCluster(after_s=0)
    cluster.run(100, problem("service_down", "web", "", "", ""), outage("partitions_offline:a"))
    assert cluster.run(100, outage("service_down:web", "partitions_under_min_isr:a", "service_degraded:b")) == []
    worse = outage("service_down:web", "partitions_offline:b")
    assert cluster.run(100, worse, silence="partitions_offline") == []
    assert cluster.run(100, worse) == ["firing node_down:3"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("service_down:web", "service_crash_loop:web"),
        ("service_crash_loop:web", "rollout_failed:web"),
        ("service_crash_loop:web", "service_down:web"),
        ("runner_down:1", "node_down:1"),
        ("disk_full:1/fleet", "crash_loop:1/agent"),
    ],
)
def test_a_problem_is_not_resolved_by_an_outage_that_hides_it(first, second):
    before, after = (replace(problem(*key.split(":"), "", "", ""), severity=Severity.CRITICAL) for key in (first, second))
    cluster = DispatcherCluster(after_s=0)
    cluster.run(100, before)
    assert cluster.run(100, after) == [f"firing {second}"]
    assert cluster.run(100) == [f"resolved {first}, resolved {second}"]


def test_a_failed_check_of_a_node_does_not_end_its_problems():
    failed = NodeReport(1, (), (problem("check_failed", "1/security", "", "", ""),))
    assert {"disk_full", "certificate_expiring"} <= set(unchecked_by([Peer(1, failed)]))
    assert not list(unchecked_by([Peer(1, NodeReport(1, ()))]))
