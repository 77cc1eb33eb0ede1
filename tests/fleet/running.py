"""A real cluster that serves the fleet, as end-to-end tests use it."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import psutil
from msgspec.structs import replace

from loggos.client.fleet.api import FleetClient
from loggos.fleet.fleet_file.workload import default_resources, default_timing
from loggos.fleet.specs.workloads import Kind, WorkloadSpec
from loggos.host.processes import child_environment, is_running
from loggos.protocols.api.hello import Greeting
from loggos.security.profile import load_profile
from loggos.testing import Cluster
from loggos.testing.cluster import Server, preload
from tests.cli.forked import run_loggos
from tests.waiting import wait_for

DEADLINE_S = 90.0


def is_alive(process: psutil.Process) -> bool:
    """Whether this very process runs, and not another one with its pid."""
    return process.is_running() and is_running(process)


def service(name: str, *command: str, timing: dict[str, int] | None = None, **fields: Any) -> WorkloadSpec:
    """A service without code, of one replica unless `count` is given. `timing` has the values that differ from the defaults."""
    times = replace(default_timing(), **(timing or {}))
    return WorkloadSpec(name, fields.pop("kind", Kind.SERVICE), command, default_resources(), times, **{"count": 1, **fields})


class AnyReleaseClient(FleetClient):
    """Also talks to the agents of old releases, whose data the tests of upgrades need."""

    def check_release(self, greeting: Greeting) -> None:
        pass


class RunningFleet:
    """`hosts` are the ZooKeeper addresses, `apis` the agents' "host:port", and `proxies` the URLs that a proxy would have."""

    cluster: Cluster
    command_s = DEADLINE_S

    def __init__(self, nodes: list[dict[str, Any]], profile: str = "") -> None:
        self.hosts = ",".join(node["zookeeper"] for node in nodes)
        self.apis = [node["fleet"] for node in nodes]
        self.proxies = [node["proxy"] for node in nodes]
        self.api = AnyReleaseClient(self.hosts, load_profile(profile) if profile else None)
        own = {name: value for name, value in child_environment().items() if not name.startswith("LOGGOS_")}
        self.environment = {**own, "LOGGOS_CLUSTER": self.hosts, **({"LOGGOS_PROFILE": profile} if profile else {})}

    def cli(self, *words: str, cwd: Path | None = None, input: str = "", check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `loggos WORDS` against this cluster. With `check`, it must exit with 0."""
        done = run_loggos(words, self.environment, self.command_s, cwd, input)
        assert not check or done.returncode == 0, f"exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def call(self, route: str, **arguments: object) -> Any:
        """Make an idempotent call to the fleet's API, through any agent that answers."""
        return self.api.call(route, retry_s=DEADLINE_S, **arguments)

    def apply(self, *specs: WorkloadSpec) -> None:
        submission = self.call("fleet.apply", specs=specs)
        assert not submission.get("refusals"), submission

    def tasks(self, name: str, *states: str) -> list[dict[str, Any]]:
        """A workload's tasks as `fleet show --json` lists them; with `states`, only those in one of them."""
        return [task for task in self.call("fleet.show", name=name)["tasks"] if not states or task["state"] in states]

    def ready(self, name: str, count: int = 1) -> list[dict[str, Any]]:
        """Wait until exactly `count` replicas are ready, and return them."""
        return wait_for(lambda: tasks if len(tasks := self.tasks(name, "ready")) == count else None, f"{count} ready of {name}")

    def stop(self, name: str) -> None:
        """Stop a workload, and wait until its tasks have ended."""
        self.call("fleet.stop", name=name)
        wait_for(lambda: all(task["state"] == "ended" for task in self.tasks(name)), f"the end of {name}")


@contextmanager
def running_fleet(nodes: int, *, secure: bool = False, consensus: str = "paxos", **variables: str) -> Iterator[RunningFleet]:
    """A cluster of its own, for a test that injects faults with `.cluster.faults`. Its nodes get the further `variables`."""
    with ExitStack() as stack:
        server = stack.enter_context(closing(Server(**variables))) if variables else preload()
        cluster = stack.enter_context(Cluster(server, nodes, False, False, secure, True, consensus))
        running = RunningFleet(cluster.nodes, cluster.profile)
        running.cluster = cluster
        with running.api:
            yield running
