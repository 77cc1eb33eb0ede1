"""The servers against which the client is tested. To test against another, add a `Provider` to `PROVIDERS`."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Protocol

import psutil
import pytest

from tests.reserved_ports import reserved_base

START_TIMEOUT_S = 300
DAY_MS = 24 * 3600 * 1000
JAVA = ("java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dzookeeper.extendedTypesEnabled=true")


class Servers(Protocol):
    """The running servers of a provider. `hosts` is their connection string, and `stop` shuts them down."""

    hosts: str

    def crash(self, port: int) -> None:
        """Kill and restart the server that listens on this client port."""
        ...

    def stop(self) -> None: ...


class Provider(Protocol):
    name: str
    marks: tuple[pytest.MarkDecorator, ...]

    def missing(self) -> str | None:
        """Return the reason why this provider cannot run on this machine, or None if it can."""
        ...

    def start(self, folder: Path) -> Servers: ...


def free_port() -> int:
    return reserved_base(1)


def four_letter_word(port: int, word: bytes) -> bytes:
    with socket.create_connection(("127.0.0.1", port), timeout=2) as connection:
        connection.sendall(word)
        answer = b""
        while chunk := connection.recv(4096):
            answer += chunk
        return answer


class ApacheZooKeeper:
    """Provides a standalone Apache ZooKeeper server from Debian's package."""

    name = "apache-zookeeper"
    marks = (pytest.mark.full, pytest.mark.interop)
    jar = Path("/usr/share/java/zookeeper.jar")

    def missing(self) -> str | None:
        if shutil.which("java") is None:
            return "no java on the PATH"
        return None if self.jar.exists() else f"{self.jar} is not installed (Debian package: zookeeper)"

    def start(self, folder: Path, container_check_ms: int = DAY_MS) -> _JavaServer:
        """Start the server. By default, it checks for empty container znodes only once a day.

        ZooKeeper deletes any container that is empty during a check. kazoo's recipes fail if that happens between two of their
        requests, so only tests that need the deletion pass a short `container_check_ms`.
        """
        port = free_port()
        configuration = folder / "zoo.cfg"
        configuration.write_text(
            f"tickTime=500\ndataDir={folder / 'data'}\nclientPort={port}\nclientPortAddress=127.0.0.1\n"
            "admin.enableServer=false\nminSessionTimeout=1000\nmaxSessionTimeout=20000\nmaxClientCnxns=0\n"
            "4lw.commands.whitelist=*\n"
        )
        return _JavaServer(self.jar, configuration, port, folder, container_check_ms)


class _JavaServer:
    def __init__(self, jar: Path, configuration: Path, port: int, folder: Path, container_check_ms: int) -> None:
        self.hosts = f"127.0.0.1:{port}"
        self._log = folder / "server.log"
        main = "org.apache.zookeeper.server.ZooKeeperServerMain"
        checks = f"-Dznode.container.checkIntervalMs={container_check_ms}"
        self._command = [*JAVA, checks, "-cp", f"{folder}:{jar}", main, str(configuration)]
        self._process = self._start()
        self._wait(port, self._log)

    def _start(self) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            return subprocess.Popen(self._command, stdout=log, stderr=subprocess.STDOUT, env={**os.environ, "LC_ALL": "C"})

    def crash(self, port: int) -> None:
        self.stop()
        self._process = self._start()
        self._wait(port, self._log)

    def _wait(self, port: int, log: Path) -> None:
        deadline = time.monotonic() + START_TIMEOUT_S
        while time.monotonic() < deadline and self._process.poll() is None:
            try:
                # `ruok` is answered before sessions are accepted, and a client that is turned away tries its next address.
                if b"Mode: " in four_letter_word(port, b"srvr"):
                    return
            except OSError:
                pass
            time.sleep(0.1)
        self.stop()
        raise RuntimeError(f"ZooKeeper did not start: {log.read_text()[-2000:]}")

    def stop(self) -> None:
        if self._process.poll() is None:
            self._process.send_signal(signal.SIGKILL)
        self._process.wait()


class LoggosCluster:
    """Provides a Loggos cluster of three node processes, started by `loggos up`."""

    name = "loggos"
    marks = ()

    def missing(self) -> str | None:
        return None

    def start(self, folder: Path) -> _LoggosUp:
        return _LoggosUp(folder)


class _LoggosUp:
    def __init__(self, folder: Path) -> None:
        base = reserved_base(3)
        with (folder / "server.log").open("wb") as log:
            self._process = subprocess.Popen(
                [
                    sys.executable,
                    "-m",
                    "loggos",
                    "up",
                    "--json",
                    "--restart",
                    "--no-fleet",
                    "--base-port",
                    str(base),
                    "--data",
                    str(folder / "data"),
                ],
                stdout=subprocess.PIPE,
                stderr=log,
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
            )
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if not line:
            self.stop()
            raise RuntimeError(f"Loggos did not start: {(folder / 'server.log').read_text()[-2000:]}")
        self.hosts = ",".join(node["zookeeper"] for node in json.loads(line)["nodes"])

    def crash(self, port: int) -> None:
        """Kill the node that listens on this port. `loggos up --restart` restarts it."""
        nodes = psutil.Process(self._process.pid).children()
        (node,) = [node for node in nodes if port in _ports_of(node)]
        node.kill()

    def stop(self) -> None:
        self._process.terminate()
        self._process.communicate(timeout=START_TIMEOUT_S)


def _ports_of(process: psutil.Process) -> set[int]:
    try:
        return {socket.laddr.port for socket in process.net_connections("tcp")}
    except psutil.NoSuchProcess:  # the node that was killed before
        return set()


PROVIDERS: list[Provider] = [ApacheZooKeeper(), LoggosCluster()]
