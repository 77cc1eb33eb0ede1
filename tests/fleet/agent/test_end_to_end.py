"""Agents and runners as real processes: what survives a restart, and what must not survive."""

import asyncio
import json
import os
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from loggos.backups.restore.recovery import offline_registry
from loggos.fleet.runner.client import RunnerClient
from loggos.fleet.runner.interface import Launch
from loggos.fleet.specs.workloads import Kind
from loggos.host.child import lock_holders
from loggos.host.environment import HostEnvironment
from loggos.host.processes import child_environment
from loggos.node.disaster_recovery import read_state
from loggos.security.state_machine import USERS
from loggos.streams.state_machine import STREAMS
from tests.fleet.running import DEADLINE_S, RunningFleet, is_alive, running_fleet, service
from tests.reserved_ports import reserved_base
from tests.waiting import wait_for

pytestmark = pytest.mark.process
SLEEP = ("sleep", "600")
WEB = ("sh", "-c", "exec python -m http.server --bind $LOGGOS_HOST $PORT")
# It holds a lock for as long as it lives, and leaves a mark if another process has that lock.
SINGLETON = "flock -n $0/lock sleep 600 || [ $? != 1 ] || touch $0/twice"


def agent_of(node):
    (pid,) = lock_holders(os.path.join(node["data"], "agent"))
    return psutil.Process(pid)


def processes_under(directory):
    """The processes that name `directory` in their arguments or work in it: nodes, their children, runners and tasks."""
    found = psutil.process_iter(["cmdline", "cwd"])
    return [each for each in found if str(directory) in f"{each.info['cmdline']} {each.info['cwd']}" and is_alive(each)]


def admitted_tasks(data):
    """The tasks whose logins the stored state of a stopped node accepts."""

    async def read():
        env, registry = HostEnvironment(data), offline_registry()
        try:
            await read_state(env.disk, registry)
        finally:
            await env.close()
        assert registry.slot
        return list(registry.machines[USERS].task_logins.table) + list(registry.machines[STREAMS].tasks)

    return asyncio.run(read())


@contextmanager
def up(data, *flags, nodes=1, **variables):
    words = ["up", "--json", "--nodes", str(nodes), "--data", str(data), "--base-port", str(reserved_base(nodes)), *flags]
    environment = child_environment() | variables
    with subprocess.Popen([sys.executable, "-m", "loggos", *words], stdout=subprocess.PIPE, env=environment) as process:
        try:
            described = json.loads(process.stdout.readline())
            running = RunningFleet(described["nodes"], described.get("profile", ""))
            with running.api:
                yield process, described["nodes"][0], running
        finally:
            process.terminate()
            process.wait(DEADLINE_S)


def test_a_task_sees_its_own_variables_and_nothing_else_of_the_node(fleet, tmp_path):
    script = f"env > {tmp_path}/env; command -v python > {tmp_path}/python"
    fleet.apply(service("agent-env", "sh", "-c", script, kind=Kind.TASK, environment=(("COLOUR", "red"),)))
    (task,) = wait_for(lambda: fleet.tasks("agent-env", "ended"))
    seen = dict(line.split("=", 1) for line in (tmp_path / "env").read_text().splitlines())
    assert (seen["LOGGOS_TASK"], seen["LOGGOS_NODE"], seen["COLOUR"]) == (str(task["id"]), str(task["node"]), "red")
    assert set(seen["LOGGOS_CLUSTER"].split(",")) == set(fleet.hosts.split(",")) and int(seen["LOGGOS_TOKEN"])
    assert "PYTEST_CURRENT_TEST" not in seen and "PYTEST_VERSION" not in seen
    assert Path((tmp_path / "python").read_text().strip()).parent == Path(sys.executable).parent


def test_status_shows_each_agent_and_how_its_runner_enforces_limits(fleet):
    def agents():
        done = fleet.cli("status", "--json", check=False)  # which fails during an election
        found = [node["services"]["fleet"] for node in json.loads(done.stdout)["nodes"]] if done.returncode == 0 else []
        return found if all(agent["health"] == "ok" for agent in found) else None

    found = wait_for(agents)
    assert [agent["address"] for agent in found] == fleet.apis
    assert {agent["limits"] for agent in found} <= {"cgroup v2", "cgroup v1", "polling"}


def test_status_reads_the_fleet_only_if_it_has_a_workload(tmp_path):
    def status():
        command = [sys.executable, "-X", "importtime", "-m", "loggos", "status"]
        return subprocess.run(command, capture_output=True, text=True, env=fleet.environment, timeout=DEADLINE_S)

    with up(tmp_path) as (_, _, fleet):
        empty = status()
        assert "serves" in empty.stdout and "loggos.client.fleet" not in empty.stderr
        fleet.apply(service("deaf", *SLEEP, ready="/"))
        assert "loggos.client.fleet" in status().stderr
        wait_for(lambda: "deaf" in status().stdout, "a doubt about the service")


def test_a_restart_of_the_node_changes_no_pid_and_an_adopted_task_can_be_stopped(tmp_path):
    """Stopping a task that was adopted after a restart ends it (nomad#5593)."""
    with up(tmp_path, "--restart") as (process, node, fleet):
        fleet.apply(service("web", *WEB, ready="/"), service("single", *SLEEP, is_exclusive=True, timing={"lease_ms": 120_000}))
        before = [fleet.ready(name) for name in ("web", "single")]
        web, single = (psutil.Process(task["pid"]) for (task,) in before)
        agent = agent_of(node)
        os.kill(node["pid"], signal.SIGKILL)
        wait_for(lambda: not is_alive(agent))
        fleet.apply(service("later", "true", kind=Kind.TASK))
        wait_for(lambda: fleet.tasks("later", "ended"), "a task of the next agent")
        assert [fleet.ready(name) for name in ("web", "single")] == before and is_alive(web) and is_alive(single)

        fleet.stop("single")
        assert not is_alive(single) and is_alive(web)
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
        assert not is_alive(web) and not processes_under(tmp_path), "nothing outlives `loggos up`"


@pytest.mark.parametrize("is_node_dead", [False, pytest.param(True, marks=pytest.mark.full)])
def test_nothing_outlives_up_after_sigkill(tmp_path, is_node_dead):
    with up(tmp_path, "--ephemeral") as (process, node, fleet):
        fleet.apply(service("stubborn", "sh", "-c", "trap '' TERM; sleep 600 & wait"))
        task = psutil.Process(fleet.ready("stubborn")[0]["pid"])
        family = [task, *task.children()]
        if is_node_dead:
            process.send_signal(signal.SIGSTOP)
            os.kill(node["pid"], signal.SIGKILL)
        process.kill()
        wait_for(lambda: not any(map(is_alive, family)) and not processes_under(tmp_path), "the end of all processes")
        assert is_node_dead or not list(tmp_path.iterdir())


@pytest.mark.full
def test_the_singleton_of_a_hung_agent_is_killed_and_then_replaced(tmp_path):
    with running_fleet(3) as fleet:
        fleet.apply(service("single", "sh", "-c", SINGLETON, str(tmp_path), is_exclusive=True, timing={"lease_ms": 6_000}))
        (first,) = fleet.ready("single")
        process = psutil.Process(first["pid"])
        hung = fleet.cluster.nodes[first["node"] - 1]
        fleet = RunningFleet([node for node in fleet.cluster.nodes if node is not hung])
        agent_of(hung).suspend()
        with fleet.api:
            wait_for(lambda: [task for task in fleet.tasks("single", "ready") if task["id"] != first["id"]], "a successor")
        assert not is_alive(process) and not (tmp_path / "twice").exists()


@pytest.mark.full
def test_the_tasks_of_a_lost_host_are_replaced_and_those_of_a_drained_node_move():
    with running_fleet(3) as fleet:
        fleet.apply(service("web", *WEB, count=3, ready="tcp", timing={"replace_ms": 500}))
        before = fleet.ready("web", 3)
        node = before[0]["node"]
        lost = psutil.Process(before[0]["pid"])
        fleet.cluster.faults.kill_host(node)
        assert not is_alive(lost)
        wait_for(lambda: [task["node"] != node for task in fleet.tasks("web", "ready")] == [True] * 3, "the third replica")
        assert {task["pid"] for task in before if task["node"] != node} < {task["pid"] for task in fleet.ready("web", 3)}

        fleet.cluster.faults.heal()
        drained = node % 3 + 1
        fleet.cli("members", "drain", str(drained), "--reduce-replication")
        assert not [task for task in fleet.tasks("web") if task["node"] == drained and task["state"] != "ended"]
        fleet.ready("web", 3)


@pytest.mark.full
def test_without_a_quorum_replicas_keep_running_and_singletons_stop():
    with running_fleet(3) as fleet:
        fleet.apply(service("plain", *SLEEP), service("single", *SLEEP, is_exclusive=True, timing={"lease_ms": 6_000}))
        plain, single = (psutil.Process(fleet.ready(name)[0]["pid"]) for name in ("plain", "single"))
        fleet.cluster.faults.cut_off(1, 2, 3)
        wait_for(lambda: not is_alive(single), "the end of the lease")
        fleet.cluster.faults.heal()
        wait_for(lambda: [task for task in fleet.tasks("single", "ready") if task["pid"] != single.pid], "a successor")
        assert is_alive(plain) and fleet.ready("plain")[0]["pid"] == plain.pid


@pytest.mark.full
def test_the_tasks_of_a_runner_that_dies_are_lost_and_replaced(tmp_path):
    with up(tmp_path) as (_, _, fleet):
        fleet.apply(service("plain", *SLEEP))
        (first,) = fleet.ready("plain")
        task = psutil.Process(first["pid"])
        task.parent().parent().kill()  # the parent of its shim
        wait_for(lambda: [each for each in fleet.tasks("plain", "ready") if each["id"] != first["id"]], "a successor")
        assert not is_alive(task)


@pytest.mark.full
def test_what_a_runner_has_from_another_incarnation_of_the_cluster_is_stopped(tmp_path):
    """Its id is given out again, and must then run the command of the present cluster."""
    with up(tmp_path) as (_, _, fleet):
        runner = RunnerClient(tmp_path / "runner1", may_start=False)
        asyncio.run(runner.start(Launch(1, "former", ("sh", "-c", "trap '' TERM; sleep 600"), 100, 64, 16, stop_ms=3_000)))
        fleet.apply(service("present", "sleep", "601"))
        (task,) = fleet.ready("present")
        assert task["id"] == 1 and psutil.Process(task["pid"]).cmdline() == ["sleep", "601"]


@pytest.mark.full
def test_a_restored_backup_keeps_the_workloads_and_starts_their_tasks_afresh(tmp_path):
    with up(tmp_path / "first") as (_, _, fleet):
        fleet.apply(service("single", *SLEEP, is_exclusive=True, timing={"lease_ms": 3_600_000}))
        (first,) = fleet.ready("single")
        fleet.cli("backup", "create", str(tmp_path / "backups"), "--unencrypted")
    fleet.cli("restore", str(tmp_path / "backups"), "--without-secrets", "--data", str(tmp_path / "second"), "--nodes", "1")
    assert not admitted_tasks(tmp_path / "second" / "node1")
    with up(tmp_path / "second") as (_, _, fleet):
        (second,) = fleet.ready("single")
        assert second["id"] > first["id"] and is_alive(psutil.Process(second["pid"]))


@pytest.mark.full
def test_the_agents_of_a_secured_cluster_follow_a_rotation_of_the_ca(tmp_path):
    with up(tmp_path, "--secure") as (_, _, fleet):
        fleet.apply(service("plain", *SLEEP))
        (first,) = fleet.ready("plain")
        fleet.cli("secure", "rotate-ca", "--yes")
        wait_for(lambda: any(task["id"] != first["id"] for task in fleet.tasks("plain", "ready")), "the successor")
