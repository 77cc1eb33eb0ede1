"""What a test holds: a running cluster, and the faults that can be done to it.

The cluster lives in processes of its own. This side only keeps a connection to them, whose end is the cluster's end, so nothing
is left behind by a test run that is killed.
"""

from __future__ import annotations

import atexit
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from loggos.base.errors import LoggosError
from loggos.base.limits import TESTING_START_TIMEOUT_MS

if TYPE_CHECKING:
    from loggos.client import Cluster as Client


class ClusterFailure(LoggosError):
    """A cluster for tests cannot do what it was asked for; the message says why."""


class Server:
    """The process that starts clusters (`loggos.testing.server`). One serves a whole test run."""

    def __init__(self) -> None:
        from loggos.host.processes import child_environment

        self._owner = os.getpid()
        self._requests, theirs = socket.socketpair()
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 (open as long as the process runs)
        self._process = subprocess.Popen(
            [sys.executable, "-m", "loggos.testing.server"],
            stdin=theirs.fileno(),
            stdout=subprocess.DEVNULL,
            stderr=self._errors,
            env=child_environment(),
            start_new_session=True,  # Ctrl-C is for the tests: they end their clusters in order
        )
        theirs.close()

    def connect(self) -> socket.socket:
        """To a cluster's process of its own."""
        ours, theirs = socket.socketpair()
        with theirs:
            try:
                socket.send_fds(self._requests, [b"+"], [theirs.fileno()])
            except OSError:
                ours.close()
                raise self.exit_error() from None
        return ours

    def exit_error(self) -> ClusterFailure:
        self._errors.seek(0)
        output = self._errors.read().decode("utf-8", "replace").strip()
        return ClusterFailure(f"the process that starts clusters has ended: {output or 'it said nothing'}")

    def close(self) -> None:
        """It ends once its orders do; clusters that still run end with their own connections."""
        self._requests.close()
        if os.getpid() == self._owner:
            self._process.wait()
        else:
            self._process.returncode = 0  # it is the parent's: nobody here need warn that it runs
        self._errors.close()


class Cluster:
    """A running cluster. `hosts`: "host:port,…", as every ZooKeeper client takes it; `kafka`: the same for Kafka's, "" where it
    was not asked for. `webhdfs`: each node's URL, likewise. `nodes`: what `loggos up --json` tells of each. Node numbers
    count from 1."""

    def __init__(self, server: Server, nodes: int = 1, kafka: bool = False, files: bool = False) -> None:
        self._owner = os.getpid()
        self._server, self._connection = server, server.connect()
        self._connection.settimeout(TESTING_START_TIMEOUT_MS / 1000)
        self._answers = self._connection.makefile("r", encoding="utf-8")
        self._lock = threading.Lock()
        try:
            self.nodes: list[dict[str, Any]] = self.order("start", nodes=nodes, services=kafka or files)["nodes"]
        except BaseException:
            self.stop()
            raise
        self.hosts: Final[str] = ",".join(node["zookeeper"] for node in self.nodes)
        self.kafka: Final[str] = ",".join(node["kafka"] for node in self.nodes if "kafka" in node)
        self.webhdfs: Final[list[str]] = [node["webhdfs"] for node in self.nodes if "webhdfs" in node]
        self.faults = Faults(self)

    def order(self, what: str, **details: Any) -> dict[str, Any]:
        """ClusterFailure if it cannot be done."""
        with self._lock:
            try:
                self._connection.sendall(json.dumps({"do": what, **details}).encode() + b"\n")
                line = self._answers.readline()
            except TimeoutError:
                raise ClusterFailure(f"the cluster did not answer {what!r} in {TESTING_START_TIMEOUT_MS / 1000:g} s") from None
            except (OSError, ValueError):
                line = ""
        if not line:
            raise self._server.exit_error()
        answer: dict[str, Any] = json.loads(line)
        if "error" in answer:
            raise ClusterFailure(answer["error"])
        return answer

    def connect(self, **options: Any) -> Client:
        """`loggos.connect` to all its nodes."""
        from loggos.client import connect

        return connect(self.hosts, **options)

    def leader(self) -> int:
        """The node that leads, once those that run and reach each other name the same."""
        return int(self.order("leader")["leader"])

    def stop(self) -> None:
        """End its processes and remove its data. In a forked child: nothing, it is the parent's."""
        try:
            if os.getpid() == self._owner:
                self._connection.shutdown(socket.SHUT_WR)
                self._answers.read()  # until the other end has closed too, its work done
        except (OSError, ValueError):
            pass  # it has ended by itself
        self._answers.close()
        self._connection.close()

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()


class Faults:
    """What can befall nodes. Each call returns when it has happened; `heal` when all nodes work together again."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.any = False  # done since the last `heal`

    def kill(self, *nodes: int) -> None:
        """As by SIGKILL, or a loss of power: what was acknowledged is on its disk."""
        self._do("kill", nodes)

    def pause(self, *nodes: int) -> None:
        """They hang: connections stay open, nothing is answered."""
        self._do("pause", nodes)

    def cut_off(self, *nodes: int) -> None:
        """From all other nodes, and from each other. Clients still reach them."""
        self._do("cut_off", nodes)

    def heal(self) -> None:
        """Bring every node back, on its old data."""
        self._cluster.nodes = self._cluster.order("heal")["nodes"]
        self.any = False

    def _do(self, what: str, nodes: tuple[int, ...]) -> None:
        self.any = True
        self._cluster.order(what, nodes=nodes)


_server: Server | None = None


def preload() -> Server:
    """The server of this process; started if there is none. It is ready some time later, and then starts clusters quickly."""
    global _server
    if _server is None:
        _server = Server()
        atexit.register(unload)  # whoever does without pytest has no other end
    return _server


def unload() -> None:
    global _server
    atexit.unregister(unload)
    if _server is not None:
        _server.close()
        _server = None


def start_cluster(nodes: int = 1, kafka: bool = False, files: bool = False) -> Cluster:
    """A cluster that serves, on free ports of 127.0.0.1: `with start_cluster(3) as cluster:`. `kafka`: also for Kafka's clients;
    `files`: for those of WebHDFS. ClusterFailure says why not."""
    return Cluster(preload(), nodes, kafka, files)
