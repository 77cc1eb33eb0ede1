"""Three Loggos nodes that each run `loggos node --config FILE`, for the recovery benchmark and the tour.

Each node runs in its own Unix session, so that Ctrl-C reaches only the parent, which then stops the nodes in order. If the parent
is killed, a watchdog process (reaper.py) kills them.
"""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

from loggos.app.ports import CONSOLE, PEER
from loggos.base.limits import TOUR_STATUS_TIMEOUT_S, TOUR_STOP_DEADLINE_S
from loggos.bench.clusters import NODES, ProcessPerNode
from loggos.host.processes import child_environment


class NodeProcesses(ProcessPerNode):
    """A local cluster of three Loggos nodes, each started as a separate process with its own configuration file."""

    name = "loggos"
    label = "Loggos"

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.paused: dict[int, None] = {}
        self._orphan_killer: subprocess.Popen[bytes] | None = None

    def config_path(self, node: int) -> Path:
        """Return the path of a node's configuration file."""
        return self.directory / f"node{node}.toml"

    def node_directory(self, node: int) -> Path:
        """Return a node's data directory."""
        return self.directory / f"node{node}"

    def config(self, node: int) -> str:
        """Return a node's configuration in TOML, as a user would write it."""
        port = self.client_port(node)
        lines = [
            'cluster = "tour"',
            f"id = {node}",
            f"data = {json.dumps(str(self.node_directory(node)))}",
            "[ports]",
            f"zookeeper = {port}",
            f"console = {port + CONSOLE}",
            f"peer = {port + PEER}",
            "[voters]",
            *(f'{other} = "127.0.0.1:{self.client_port(other) + PEER}"' for other in range(1, NODES + 1)),
        ]
        return "\n".join(lines) + "\n"

    def spawn(self) -> None:
        """Start all nodes, and a watchdog process that kills them if this process dies."""
        command = [sys.executable, "-m", "loggos.bench.reaper"]
        self._orphan_killer = subprocess.Popen(command, stdin=subprocess.PIPE, env=child_environment(), start_new_session=True)
        for node in range(1, NODES + 1):
            self.config_path(node).write_text(self.config(node))
        for node in range(1, NODES + 1):
            self.restart(node)

    def restart(self, node: int) -> None:
        """Start one node, and pass its pid to the watchdog process that kills the nodes if this process dies."""
        assert self.log is not None
        self.processes[node] = subprocess.Popen(
            [sys.executable, "-m", "loggos.cli.main", "node", "--config", str(self.config_path(node))],
            stdin=subprocess.DEVNULL,
            stdout=self.log,
            stderr=self.log,
            env=child_environment(),
            start_new_session=True,
        )
        assert self._orphan_killer is not None and self._orphan_killer.stdin is not None
        self._orphan_killer.stdin.write(b"%d\n" % self.processes[node].pid)
        self._orphan_killer.stdin.flush()

    def pause(self, node: int) -> None:
        super().pause(node)
        self.paused[node] = None

    def resume(self, node: int) -> None:
        super().resume(node)
        del self.paused[node]

    def stop(self) -> None:
        super().stop()
        for process in self.processes.values():
            process.wait(TOUR_STOP_DEADLINE_S)
        if self._orphan_killer is not None:
            self._orphan_killer.communicate(timeout=TOUR_STOP_DEADLINE_S)  # Closing its stdin makes the reaper exit.

    def peer_ports(self, node: int) -> tuple[int, ...]:
        return (self.client_port(node) + PEER,)

    def fdatasync(self) -> dict[str, float] | None:
        """Return None, because this cluster does not collect sync times."""
        return None

    def settings(self) -> str:
        return "3 nodes, defaults of `loggos node`: fdatasync by a quorum before every acknowledgement"

    def hosts(self) -> str:
        """Return the nodes' ZooKeeper connection string."""
        return ",".join(f"{host}:{port}" for host, port in self.addresses)

    def status(self, node: int) -> dict[str, Any]:
        """Return the JSON of a node's /status page, or {} if the node does not respond."""
        return self._get_page(node, "status")

    def _get_page(self, node: int, page: str) -> dict[str, Any]:
        if node in self.paused or node not in self.processes:
            return {}
        url = f"http://127.0.0.1:{self.client_port(node) + CONSOLE}/{page}"
        try:
            with urllib.request.urlopen(url, timeout=TOUR_STATUS_TIMEOUT_S) as answer:
                found: dict[str, Any] = json.load(answer)
        except (OSError, ValueError):
            return {}
        return found

    def statuses(self) -> dict[int, dict[str, Any]]:
        """Return the status of each node that responds."""
        answers = {node: self.status(node) for node in range(1, NODES + 1)}
        return {node: answer for node, answer in answers.items() if answer}

    def full_digests(self) -> dict[int, dict[str, Any]]:
        """Ask every node for a checksum of its whole replicated state, and return the responses by node.

        A node computes the checksum in the background, so a response may hold an earlier one. Call this again until it is
        current.
        """
        answers = {node: self._get_page(node, "digest") for node in range(1, NODES + 1)}
        return {node: answer for node, answer in answers.items() if answer}

    def find_leader(self) -> int:
        """Return the node that reports itself as leader with the highest ballot, or 0 if there is none."""
        leaders = [(answer["ballot"], node) for node, answer in self.statuses().items() if answer["role"] == "leader"]
        return max(leaders)[1] if leaders else 0
