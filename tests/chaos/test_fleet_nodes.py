"""Nodes and runners as separate processes, as under systemd: shutdowns under load, a hung or absent runner, a full disk."""

import json
import os
import signal
import socket
import subprocess
from contextlib import contextmanager

import httpx
import pytest

from loggos.base.disk_ladder import DiskLadder
from loggos.deployment.artifacts.uploads import upload_folder
from loggos.fleet.fleet_file.tables.proxy import default_proxy
from loggos.fleet.runner.settings import RunnerSettings
from loggos.fleet.specs.workloads import Kind, LabelConstraint
from loggos.host.processes import child_environment
from loggos.node import ports
from tests.chaos.volumes import fill, leave_bytes, small_volume
from tests.fleet.agent.test_end_to_end import up
from tests.fleet.running import DEADLINE_S, RunningFleet, service
from tests.fleet.test_balancing import load, wait_until_served, web
from tests.interop.cluster import HOST, ProcessCluster
from tests.waiting import wait_for

pytestmark = pytest.mark.process
SLEEP = ("sleep", "600")
NEVER_MS = 3_600_000  # for deadlines and leases, so that a test fails if anything waits for one
PATIENT = {"lease_ms": NEVER_MS, "replace_ms": NEVER_MS}


class Machines(RunningFleet):
    def __init__(self, folder, count):
        self.nodes = ProcessCluster(folder, count).nodes
        self.runners = {}
        self.folder = folder
        described = []
        for number, node in self.nodes.items():
            section = {"port": node.port + ports.FLEET, "proxy_port": node.port + ports.PROXY, "runner": "external"}
            section |= {"directory": str(folder / f"runner{number}"), "cpu": 2, "memory_mib": 4096}
            lines = [f"{key} = {json.dumps(value)}" for key, value in section.items()]
            node.config.write_text(
                "\n".join([node.config.read_text(), "[security]", "anonymous_admin = true", "[fleet]", *lines])
            )
            described.append({"zookeeper": node.address, "fleet": "", "proxy": f"http://{HOST}:{section['proxy_port']}"})
        super().__init__(described)

    def start_runner(self, number):
        settings = RunnerSettings(str(self.folder / f"runner{number}"), owner_pid=os.getpid(), handover_ms=NEVER_MS)
        self.runners[number] = subprocess.Popen(settings.command(), env=child_environment())

    def boot(self, *numbers):
        for number in numbers:
            self.start_runner(number)
            self.nodes[number].start()
        for number in numbers:
            self.wait_for_health(number, "serving")

    def shut_down(self, *numbers):
        for number in numbers:
            self.runners[number].terminate()
        for number in numbers:
            assert self.runners[number].wait(DEADLINE_S) == 0
            assert self.nodes[number].stop() == 0

    def wait_for_health(self, number, text):
        node = self.nodes[number]
        url = f"http://{HOST}:{node.ports.console}/health/fleet"
        with httpx.Client(trust_env=False, timeout=DEADLINE_S) as client:
            wait_for(lambda: node.status() and client.get(url).text.strip().endswith(text), f"node {number}: {text}")

    def wait_for_replicas(self, name, nodes):
        wait_for(lambda: sorted(task["node"] for task in self.tasks(name, "ready")) == nodes, f"{name} on the nodes {nodes}")


@contextmanager
def machines(folder, count):
    fleet = Machines(folder, count)
    try:
        fleet.boot(*fleet.nodes)
        with fleet.api:
            yield fleet
    finally:
        for number, runner in fleet.runners.items():
            fleet.nodes[number].end()
            runner.send_signal(signal.SIGCONT)
            runner.send_signal(signal.SIGINT)
            runner.wait(DEADLINE_S)


def test_a_reboot_under_load_fails_no_request_and_the_node_takes_its_share_back(tmp_path):
    with machines(tmp_path, 3) as fleet:
        fleet.apply(service("single", *SLEEP, is_exclusive=True, timing=PATIENT))
        assert fleet.ready("single")[0]["node"] == 1
        fleet.apply(default_proxy(), web("web", "one", 3, routes=("*",), timing=PATIENT))
        fleet.apply(service("job", *SLEEP, kind=Kind.TASK, count=3, spread="node", timing=PATIENT))
        wait_for(lambda: len(fleet.tasks("job", "running")) == 3)
        wait_until_served(fleet.proxies, "any", {"one 1", "one 2", "one 3"})
        with load(fleet.proxies[1:], "any") as results:
            fleet.shut_down(1)
            assert fleet.ready("single")[0]["node"] != 1 and fleet.ready("web", 3)
            wait_for(lambda: len(fleet.tasks("job", "running")) == 3, "the evicted task's next attempt")
            fleet.boot(1)
            fleet.wait_for_replicas("web", [1, 2, 3])
            fleet.wait_for_replicas("proxy", [1, 2, 3])
        assert [result for result in results if result.status != 200] == []


@pytest.mark.parametrize("lost", [(), pytest.param((2, 3), marks=pytest.mark.full)], ids=["one node", "no quorum"])
def test_a_node_that_is_alone_finishes_the_request_in_its_proxy_and_returns(tmp_path, lost):
    def is_refused():
        with socket.socket() as probe:
            return probe.connect_ex(address) != 0

    with machines(tmp_path, 1 + len(lost)) as fleet:
        here = LabelConstraint("node", "=", ("1",))  # or a node that returns first could get the replica
        fleet.apply(web("web", "one", 1, routes=("*",), timing=PATIENT, constraints=(here,)))
        fleet.wait_for_replicas("web", [1])
        fleet.apply(default_proxy())
        wait_until_served(fleet.proxies[:1], "any", {"one 1"})
        for number in lost:
            fleet.nodes[number].kill()
        address = (HOST, fleet.nodes[1].port + ports.PROXY)
        with socket.create_connection(address, DEADLINE_S) as client, client.makefile("rb") as response:
            client.sendall(b"POST / HTTP/1.1\r\nHost: any\r\nContent-Length: 2\r\n\r\na")
            wait_until_served(fleet.proxies[:1], "any", {"one 1"})  # so the proxy has read the earlier request's head
            fleet.runners[1].terminate()
            wait_for(is_refused, "the proxy stops listening")
            client.sendall(b"b")
            assert response.readline().startswith(b"HTTP/1.1 200")
        fleet.shut_down(1)
        for number in lost:
            fleet.nodes[number].start()
        fleet.boot(1)
        wait_until_served(fleet.proxies[:1], "any", {"one 1"})


@pytest.mark.full
def test_all_nodes_shut_down_during_a_rollout_and_finish_it_afterwards(tmp_path):
    with machines(tmp_path, 3) as fleet:
        fleet.apply(default_proxy(), web("web", "one", 3, routes=("*",)), service("single", *SLEEP, is_exclusive=True))
        wait_for(lambda: fleet.call("fleet.show", name="web")["status"]["state"] == "ready")
        fleet.apply(web("web", "two", 3, routes=("*",)))
        fleet.shut_down(1, 2, 3)
        fleet.boot(1, 2, 3)
        wait_until_served(fleet.proxies, "any", {"two 1", "two 2", "two 3"})
        fleet.ready("single")


def test_a_dead_runner_fails_the_status_and_its_tasks_are_not_ready(tmp_path):
    with machines(tmp_path, 1) as fleet:
        fleet.apply(service("plain", *SLEEP))
        lost = fleet.ready("plain")[0]["id"]
        fleet.runners[1].kill()
        fleet.runners[1].wait()
        fleet.wait_for_health(1, "without a runner")
        assert not fleet.tasks("plain", "ready")
        assert fleet.cli("status", check=False).returncode == 1
        for words in ["status"], ["fleet", "why", "plain"]:
            wait_for(lambda words=words: "without a runner" in fleet.cli(*words, check=False).stdout, str(words))
        fleet.start_runner(1)
        wait_for(lambda: fleet.ready("plain")[0]["id"] != lost, "the lost replica's successor")
        fleet.cli("status")


@pytest.mark.full
def test_the_work_of_a_hung_runner_moves_without_a_failed_request(tmp_path):
    with machines(tmp_path, 3) as fleet:
        fleet.apply(default_proxy(), web("web", "one", 3, routes=("*",), timing={"replace_ms": 500}))
        wait_until_served(fleet.proxies, "any", {"one 1", "one 2", "one 3"})
        with load(fleet.proxies[1:], "any") as results:
            fleet.runners[1].send_signal(signal.SIGSTOP)
            fleet.apply(service("job", "true", kind=Kind.TASK, count=3, timing={"replace_ms": 500}))
            fleet.wait_for_health(1, "hung runner")
            assert fleet.cli("status", check=False).returncode == 1
            assert 1 not in [task["node"] for task in fleet.ready("web", 3)]
            wait_for(lambda: fleet.call("fleet.show", name="job")["status"]["state"] == "succeeded")
            fleet.runners[1].send_signal(signal.SIGCONT)
            fleet.wait_for_replicas("web", [1, 2, 3])
        assert [result for result in results if result.status != 200] == []


@pytest.mark.full
def test_a_full_disk_fails_no_update_and_no_task(tmp_path):
    with small_volume(tmp_path / "runner1", 16), machines(tmp_path, 2) as fleet:
        fleet.apply(service("plain", *SLEEP, count=2))
        fleet.wait_for_replicas("plain", [1, 2])
        fill(tmp_path / "runner1" / "ballast")
        fleet.apply(service("job", "sh", "-c", "echo result > file", kind=Kind.TASK, count=2))
        wait_for(lambda: fleet.call("fleet.show", name="job")["status"]["state"] == "succeeded")
        fleet.wait_for_health(1, "short of disk space")
        fleet.apply(service("plain", "sleep", "601", count=2))
        fleet.wait_for_replicas("plain", [2, 2])
        assert "short of disk space" in fleet.cli("status").stdout
        (tmp_path / "runner1" / "ballast").unlink()
        fleet.wait_for_replicas("plain", [1, 2])
        assert {task["revision"] for task in fleet.tasks("plain", "ready")} == {2}


def test_a_read_only_disk_reverts_no_update(tmp_path):
    """A node whose file system had become read-only held up deployments (nomad#4738)."""

    def revisions():
        return {task["node"]: task["revision"] for task in fleet.tasks("edge", "ready")}

    tasks = tmp_path / "runner1" / "tasks"
    with small_volume(tmp_path / "runner1", 16), machines(tmp_path, 2) as fleet:
        fleet.apply(service("edge", *SLEEP, is_on_every_node=True))
        wait_for(lambda: fleet.call("fleet.show", name="edge")["status"]["state"] == "ready")
        subprocess.run(["mount", "-o", "bind,ro", tasks, tasks], check=True)
        try:
            fleet.apply(service("edge", "sleep", "601", is_on_every_node=True))
            fleet.wait_for_health(1, "read-only disk")
            wait_for(lambda: revisions() == {1: 1, 2: 2}, "the update of the other node")
        finally:
            subprocess.run(["umount", "--lazy", tasks], check=True)
        wait_for(lambda: revisions() == {1: 2, 2: 2}, "the update of the repaired node")


@pytest.mark.full
def test_maintenance_names_the_services_that_it_stops_and_the_tasks_that_it_cannot_stop(tmp_path):
    """A drain stopped tasks that fitted nowhere else (nomad#2584), and was called complete while tasks ran (nomad#14348)."""
    with machines(tmp_path, 3) as fleet:
        fleet.apply(service("pinned", *SLEEP, constraints=(LabelConstraint("node", "=", ("1",)),)))
        fleet.apply(service("edge", *SLEEP, is_on_every_node=True, timing=PATIENT))
        fleet.ready("pinned")
        fleet.ready("edge", 3)
        warnings = fleet.cli("members", "maintain", "1").stderr
        assert "pinned has 0 of 1 replica ready" in warnings and "edge" not in warnings
        assert "has ended" in fleet.cli("members", "maintain", "1", "--cancel").stdout
        assert "was not in maintenance" in fleet.cli("members", "maintain", "1", "--cancel").stdout
        fleet.nodes[3].stop()
        assert "1 task may still run" in fleet.cli("members", "maintain", "3").stderr


def test_an_upload_passes_over_the_agent_whose_disk_is_short(tmp_path):
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "main.py").write_text("print(42)")
    with small_volume(tmp_path / "data" / "node1", 1_200), up(tmp_path / "data", nodes=3) as (_, first, _):
        ladder = DiskLadder.of(1_200 << 20)
        leave_bytes(tmp_path / "data" / "node1" / "foreign", (ladder.unpacking + ladder.freeing) // 2)
        only_first = RunningFleet([first])
        with only_first.api:
            upload_folder(tmp_path / "code", only_first.api)
            assert only_first.api.agents[0] != first["fleet"]
