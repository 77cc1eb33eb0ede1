"""The process of one test cluster: parent of its nodes, which it starts, hurts and heals as its connection says.

Orders and answers are lines of JSON; an answer with an `error` says why not. The connection's end is the cluster's: its nodes are
killed and its data removed. Nothing is synced to the disk: tests kill processes, not the system, which keeps what was written.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final

from loggos.app.ports import DATA, PEER, PORTS_PER_NODE
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.limits import TESTING_HEAL_TIMEOUT_MS, TESTING_POLL_MS
from loggos.cli.node_process import run_node
from loggos.cli.ports import ports_in_use, ports_of
from loggos.cli.up import ChildNode, UpOptions
from loggos.cli.up import ClusterSupervisor as Nodes
from loggos.host.disk import SystemCalls
from loggos.host.environment import FailureHandler, HostEnvironment
from loggos.node.config import NodeConfig
from loggos.testing.fault_proxy import PartitionableNetwork, PartitionSwitch
from loggos.testing.in_process import InProcessChildren

HOST: Final = "127.0.0.1"
LOG_LINES: Final = 10  # of a node that does not start, told with the reason
BLOCK: Final = 7 * PORTS_PER_NODE  # the ports of one cluster
BLOCKS: Final = range(20_000, 32_000, BLOCK)  # below those that systems hand out by themselves
GUARD: Final = PORTS_PER_NODE - 1  # the port in a block that no node uses: who listens there has the block
STATUS_TIMEOUT_S: Final = 1.0


class UnsyncedSystemCalls(SystemCalls):
    """Durable as long as the system runs."""

    has_write_sync = False

    def sync(self, descriptor: int) -> None:
        pass

    def open_direct(self, descriptor: int) -> int:
        return -1


class ClusterEnvironment(HostEnvironment):
    """A node's world, with a switch between it and the other nodes."""

    def __init__(self, data: str, on_failure: FailureHandler, config: NodeConfig, switch: PartitionSwitch) -> None:
        super().__init__(data, on_failure, UnsyncedSystemCalls())
        self.network = PartitionableNetwork(self.loop, switch, config.own_address[1])

        def child_env(directory: Path) -> HostEnvironment:
            env = HostEnvironment(directory, on_failure, UnsyncedSystemCalls())
            env.network = PartitionableNetwork(self.loop, switch, config.own_address[1] - PEER + DATA)
            return env

        self.children = InProcessChildren(Path(data), child_env)


class ClusterCommandError(LoggosError):
    """An order that cannot be carried out."""


class ClusterSupervisor:
    def __init__(self, connection: socket.socket) -> None:
        self._connection = connection
        self._nodes: Nodes | None = None
        self._switches: dict[int, PartitionSwitch] = {}
        self._guard: socket.socket | None = None
        self._paused: set[int] = set()
        self._commands: dict[str, Callable[..., dict[str, Any]]] = {
            "start": self.start,
            "kill": self.kill,
            "pause": self.pause,
            "cut_off": self.cut_off,
            "heal": self.heal,
            "leader": self.leader,
        }

    def run(self) -> None:
        """Obey until the connection ends."""
        try:
            with self._connection.makefile("r", encoding="utf-8") as lines:
                for line in lines:
                    command = json.loads(line)
                    try:
                        answer = self._commands[command.pop("do")](**command)
                    except LoggosError as error:
                        answer = {"error": str(error)}
                    self._connection.sendall(json.dumps(answer).encode() + b"\n")
        except OSError:
            pass  # whoever gave the orders has gone
        finally:
            self._end()

    # --- life ----------------------------------------------------------------------------------------------------------------

    def start(self, nodes: int, services: bool) -> dict[str, Any]:
        self._switches = {number: PartitionSwitch() for number in range(1, nodes + 1)}
        self._guard, base = reserve_ports(nodes)
        self._nodes = cluster = Nodes(
            UpOptions(nodes=nodes, base_port=base, services=services), lambda line: None, self._run_node
        )
        try:
            cluster.start()
            cluster.wait_ready()
        except LoggosError as error:
            raise ClusterCommandError(f"{error}{self._log_tails()}") from None
        return cluster.describe()

    def _run_node(self, config: NodeConfig, report_to: int, lifeline: int) -> int:
        self._connection.close()
        env = partial(ClusterEnvironment, config=config, switch=self._switches[config.id])
        return run_node(config, report_to, quiet=True, lifeline=lifeline, make_env=env)

    @property
    def _cluster(self) -> Nodes:
        assert self._nodes is not None
        return self._nodes

    def _log_tails(self) -> str:
        """The ends of the nodes' logs: the directory goes with the cluster."""
        found = []
        for child in self._cluster.children:
            with suppress(OSError):
                lines = (Path(child.config.data) / "node.log").read_text("utf-8", "replace").splitlines()
                found += [f"\n  node {child.number}: {line}" for line in lines[-LOG_LINES:]]
        return "".join(found)

    def _end(self) -> None:
        if self._nodes is not None:
            for child in self._nodes.children:
                if child.pid:
                    os.kill(child.pid, signal.SIGKILL)
            self._nodes.stop()

    # --- faults --------------------------------------------------------------------------------------------------------------

    def kill(self, nodes: list[int]) -> dict[str, Any]:
        for child in self._running(nodes):
            os.kill(child.pid, signal.SIGKILL)
            while self._cluster.reap(child) is None:
                time.sleep(TESTING_POLL_MS / 1000)
            self._paused.discard(child.number)
        return {}

    def pause(self, nodes: list[int]) -> dict[str, Any]:
        for child in self._running(nodes):
            if child.number not in self._paused:
                os.kill(child.pid, signal.SIGSTOP)
                os.waitpid(child.pid, os.WUNTRACED)
                self._paused.add(child.number)
        return {}

    def cut_off(self, nodes: list[int]) -> dict[str, Any]:
        for child in self._running(nodes):
            self._switches[child.number].set(True)
        return {}

    def _running(self, nodes: list[int]) -> list[ChildNode]:
        children = {child.number: child for child in self._cluster.children}
        for number in nodes:
            if number not in children:
                raise ClusterCommandError(f"there is no node {number}: this cluster has {len(children)}, counted from 1")
            if not children[number].pid:
                raise ClusterCommandError(f"node {number} does not run: heal() starts it again")
        return [children[number] for number in nodes]

    def heal(self) -> dict[str, Any]:
        """Every node runs, reaches the others, and names the same leader."""
        for switch in self._switches.values():
            switch.set(False)
        for child in self._cluster.children:
            if child.number in self._paused:
                os.kill(child.pid, signal.SIGCONT)
            if not child.pid or self._cluster.reap(child) is not None:
                self._cluster.fork(child)
        self._paused.clear()
        self.leader()
        return self._cluster.describe()

    def leader(self) -> dict[str, Any]:
        """Whom all nodes name that run and reach each other."""
        reachable = [child for child in self._cluster.children if self._is_reachable(child)]
        count = len(self._cluster.children)
        if len(reachable) <= count // 2:
            raise ClusterCommandError(
                f"{len(reachable)} of {count} nodes run and reach each other: no quorum, so none leads; heal() helps"
            )
        deadline = time.monotonic() + TESTING_HEAL_TIMEOUT_MS / 1000
        while time.monotonic() < deadline:
            found = {status_of(child.config) for child in reachable}
            leader, _ = found.pop()
            if not found and leader in [child.number for child in reachable]:
                return {"leader": leader}
            time.sleep(TESTING_POLL_MS / 1000)
        raise ClusterCommandError(
            f"the nodes name no common leader after {TESTING_HEAL_TIMEOUT_MS / 1000:g} s{self._log_tails()}"
        )

    def _is_reachable(self, child: ChildNode) -> bool:
        return bool(child.pid) and child.number not in self._paused and not self._switches[child.number].is_cut


def status_of(config: NodeConfig) -> tuple[int, int]:
    """Who leads, and by which ballot, as this node sees it; zeros while it does not answer."""
    import http.client  # takes long, and few tests ask

    console = http.client.HTTPConnection(config.host, config.ports.console, timeout=STATUS_TIMEOUT_S)
    try:
        console.request("GET", "/status")
        found = json.loads(console.getresponse().read())
        return found["leader"], found.get("ballot", 0)
    except (OSError, http.client.HTTPException):
        return 0, 0
    finally:
        console.close()


def reserve_ports(nodes: int) -> tuple[socket.socket, int]:
    """The first port of a block that is free, and what keeps other tests on this machine from it for as long as it is open."""
    first = os.getpid() % len(BLOCKS)
    for base in (*BLOCKS[first:], *BLOCKS[:first]):
        guard = socket.socket()
        try:
            guard.bind((HOST, base + GUARD))
            guard.listen()
        except OSError:
            guard.close()
            continue
        if not any(ports_in_use(HOST, ports_of(base, number)) for number in range(1, nodes + 1)):
            return guard, base
        guard.close()
    raise ConfigError(f"no {BLOCK} free ports in a row between {BLOCKS.start} and {BLOCKS.stop} on {HOST}: stop other clusters")
