"""The keys of a fleet file that decide where and when tasks run: from its text through the real controller and scheduler.

Time is virtual, one second for each tick, and each node has one core.
"""

from collections import Counter
from pathlib import Path

import pytest
from msgspec.structs import replace

from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.state.commands import Apply, Stop
from loggos.fleet.state.table_rows import TaskState
from tests.fleet.machine.world import OFFER
from tests.fleet.placement.test_placer import ScheduledWorld


class Fleet(ScheduledWorld):
    def deploy(self, *lines, ticks=8):
        file = parse_fleet_file("\n".join(['defaults.memory = "16MiB"', *lines]), Path("fleet.toml"))
        self.do(Apply(file.specs, file.queues))
        self.run(ticks)
        return self

    def nodes(self, name="a"):
        return sorted(task.node for task in self.open(name) if task.state is TaskState.RUNNING)

    def seconds_until(self, condition):
        for seconds in range(200):
            if condition():
                return seconds
            self.run(1)
        raise AssertionError("not within 200 s")


def service(keys, name="a", command="serve"):
    return f'service.{name} = {{ command = ["{command}"], {keys} }}'


def task(keys, name="a", command="serve"):
    return f'task.{name} = {{ command = ["{command}"], {keys} }}'


@pytest.mark.parametrize(
    ("line", "running"),
    [
        (service("replicas = 5"), 5),
        (service("every_node = true"), 3),
        (service("autoscale = { min = 4, max = 6, cpu = 1 }"), 4),
        (service("replicas = 5, port = 80"), 3),
        (service("replicas = 9, cpu = 0.5"), 6),
        (task("count = 4, cpu = 1"), 3),
        (task("count = 4, cpu = 1, gang = true"), 0),
        (task("count = 3, cpu = 1, gang = true"), 3),
    ],
)
def test_the_number_of_running_tasks(line, running):
    assert len(Fleet().deploy(line).nodes()) == running


@pytest.mark.parametrize("line", [service('replicas = 4, spread = "zone"'), task('count = 4, spread = "zone"')])
def test_tasks_are_spread_over_a_label(line):
    fleet = Fleet(4)
    for node, zone in enumerate("aaab", 1):
        fleet.join(node, replace(OFFER, labels=(("zone", zone),)))
    assert Counter(fleet.deploy(line).nodes())[4] == 2


@pytest.mark.parametrize(("priority", "running"), [(0, []), (1, [1])])
def test_a_higher_priority_evicts(priority, running):
    fleet = Fleet(1).deploy(task("cpu = 1", "earlier"))
    assert fleet.deploy(task(f"cpu = 1, priority = {priority}")).nodes() == running


@pytest.mark.parametrize(
    ("keys", "share"),
    [("", 5), ("weight = 4", 8), ("guaranteed.cpu = 0.7", 7), ("limit.cpu = 0.3", 3), ('parent = "small"', 2)],
)
def test_a_queues_share_of_ten_tasks(keys, share):
    queues = (f"queue.a = {{ {keys} }}", "queue.b = {}", "queue.small.limit.cpu = 0.2")
    fleet = Fleet(1).deploy(*queues, task('count = 10, queue = "a"'), task('count = 10, queue = "b"', "b"))
    assert (len(fleet.nodes("a")), len(fleet.nodes("b"))) == (share, 10 - share)


@pytest.mark.parametrize(
    ("line", "seconds"),
    [
        (service('replace_after = "50s", lease = "90s"'), 50),
        (service('replace_after = "50s", lease = "90s", singleton = true'), 90),
        (task('replace_after = "50s", lease = "90s"'), 50),
        (task('replace_after = "50s", lease = "90s", overlap = false'), 90),
    ],
)
def test_the_task_of_a_silent_node_is_replaced_in_time(line, seconds):
    fleet = Fleet()
    fleet.join(1, replace(OFFER, taints=("scheduler",)))
    (node,) = fleet.deploy(line).nodes()
    fleet.silence(node)
    assert seconds <= fleet.seconds_until(lambda: set(fleet.nodes()) - {node}) < seconds + 10


def test_an_update_that_is_not_ready_in_time_is_reverted():
    fleet = Fleet().deploy(service("replicas = 1"))
    fleet.deploy(service('start_timeout = "100s"', command="unready"), ticks=0)
    assert 100 <= fleet.seconds_until(lambda: "revert" in fleet.history("a")) < 110


def test_a_replica_with_requests_is_stopped_after_the_drain_timeout():
    fleet = Fleet(1).deploy(service('drain_timeout = "70s"'))
    fleet.hosts[1].releases = False
    fleet.do(Stop("a"))
    assert 70 <= fleet.seconds_until(lambda: not fleet.open("a")) < 80


@pytest.mark.parametrize("retries", [0, 2])
def test_a_failed_task_is_retried(retries):
    assert len(Fleet().deploy(task(f"retries = {retries}", command="false"), ticks=60).machine.tasks) == 1 + retries


def test_a_task_ends_with_its_parent():
    fleet = Fleet().deploy(task("count = 1"), task('parent = "a"', "child"))
    assert fleet.nodes("child")
    fleet.do(Stop("a"))
    fleet.run(8)
    assert not fleet.open("child")


def test_a_temporary_task_is_removed_after_an_hour():
    fleet = Fleet().deploy(task("temporary = true", command="true"), task("temporary = false", "b", "true"))
    for minutes, left in ((59, ["a", "b"]), (2, ["b"])):
        fleet.pass_time(minutes * 60_000)
        fleet.run(3)
        assert sorted(fleet.machine.workloads.keys()) == left
