"""The place of each kind of task on a busy machine, and the runner's count of a task's starvation."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from loggos.fleet.runner.cgroups import own_directories
from loggos.fleet.runner.priorities import NODE_NICENESS
from loggos.fleet.runner.protocol import OPTIONAL_FIELDS
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")]

AUTOGROUP = Path("/proc/self/autogroup")
SLEEPER = "echo $$; exec sleep 600"
NODE = "import os; from loggos.fleet.runner.priorities import *; os.nice({}); take_precedence(); print(os.nice(0))"


def start_each(runner):
    """Return the pids of a small database, a service, a batch task, and the builds of a service and of a database."""
    tasks = [runner.start(SLEEPER, priority=each, stop_ms=50) for each in ("critical", "service", "batch")]
    tasks += [runner.start("true", priority=each, prepare=("sh", "-c", SLEEPER), stop_ms=50) for each in ("service", "critical")]
    return tasks, [int(runner.lines(task)[0]) for task in tasks]


def test_niceness_sessions_and_the_oom_killer_follow_the_priority(either):
    _, pids = start_each(either)
    niceness = [os.getpriority(os.PRIO_PROCESS, pid) for pid in pids]
    assert niceness == [min(os.nice(0) + step, 19) for step in (1, 5, 10, 10, 5)]
    assert [int(Path(f"/proc/{pid}/oom_score_adj").read_text()) for pid in pids] == [200, 800, 1_000, 1_000, 800]
    if AUTOGROUP.exists():
        assert [int(Path(f"/proc/{pid}/autogroup").read_text().split()[-1]) for pid in pids] == niceness


def test_weights_follow_the_priority_and_a_builds_cgroup_is_removed(confined):
    tasks, pids = start_each(confined)
    cgroups = [own_directories(Path(f"/proc/{pid}"))["cpu"] for pid in pids]
    assert [int((each / "cpu.shares").read_text()) for each in cgroups] == [10_240, 102, 10, 51, 512]
    assert len({each.parent for each in cgroups}) == 1
    for task in tasks:
        confined.call("stop", task)
        confined.ended(task)
    assert not any(each.exists() for each in cgroups)


def test_an_older_runner_can_ignore_the_priority():
    assert "priority" in OPTIONAL_FIELDS


def test_a_node_takes_precedence_only_in_its_own_session_and_without_a_chosen_niceness():
    def niceness(chosen, **options):
        return int(subprocess.check_output([sys.executable, "-c", NODE.format(chosen)], **options))

    own = os.nice(0)
    may_raise = own == 0 and not subprocess.run(["nice", "-n", str(NODE_NICENESS), "true"], capture_output=True).stderr
    assert niceness(0, start_new_session=True) == (NODE_NICENESS if may_raise else own)
    assert niceness(0) == own
    assert niceness(3, start_new_session=True) == min(own + 3, 19)


def test_a_task_is_starved_while_it_waits_for_a_cpu_and_not_while_it_is_stopped(confined):
    task = confined.start("while :; do :; done", cpu_limit_milli=10, stop_ms=50)
    pid = confined.running(task).pid
    assert confined.call("starved_s", task) == 0
    wait_for(lambda: confined.call("starved_s", task) > 1, "starvation", poll_s=0.5)
    os.kill(pid, signal.SIGSTOP)
    wait_for(lambda: ") T " in Path(f"/proc/{pid}/stat").read_text())
    assert len({confined.call("starved_s", task) for _ in range(5)}) == 1
    confined.call("stop", task)
    confined.ended(task)
    assert confined.call("starved_s", task) is None
