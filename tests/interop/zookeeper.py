"""Runs Apache ZooKeeper for comparison with Loggos, behind the `Ensemble` interface of cluster.py.

The servers are release 3.9, from Maven. Debian's release 3.8 is used here only as a client. Each server is a JVM with a small
heap, which listens on free loopback ports and stores its data in the test's folder.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from loggos.bench.peers import ZOOKEEPER_JAR
from tests.interop import maven
from tests.interop.cluster import HOST, STOP_DEADLINE_S, Ensemble, Server
from tests.reserved_ports import reserved_base

DEBIANS_LOGGER = "/usr/share/java/slf4j-simple.jar"
JAVA = ("java", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dfile.encoding=UTF-8")
# SUPER_DIGEST is the digest of "super:test", with which kazoo's suite and the differential test authenticate.
NEVER_MS = 86_400_000  # the default interval between checks for empty container znodes; longer than any test
SUPER_DIGEST = "super:D/InIHSb7yEEbrWz8b9l71RjZJU="


RELEASES = ("3.9", "3.8")


def missing(release: str = "3.9") -> str | None:
    """Return the reason why this release of ZooKeeper cannot run on this machine, or None if it can."""
    if shutil.which("java") is None:
        return "no java on the PATH, so no zookeeper"
    if release == "3.8":
        return None if ZOOKEEPER_JAR.exists() else f"{ZOOKEEPER_JAR} is not installed (Debian package: zookeeper)"
    return None if maven.class_path(maven.ZOOKEEPER) else "no zookeeper 3.9: is mvn on the PATH, and its repository in reach?"


def class_path(release: str = "3.9") -> str:
    """Return the class path of ZooKeeper's server and client, with a logger that writes to stderr."""
    found = f"{ZOOKEEPER_JAR}:{DEBIANS_LOGGER}" if release == "3.8" else maven.class_path(maven.ZOOKEEPER)
    assert found is not None, "missing() comes first"
    return found


class ZooKeeperNode(Server):
    """One Apache ZooKeeper server, with its data directory and JVM process."""

    patience_s = STOP_DEADLINE_S

    def __init__(self, number: int, folder: Path, port: int, container_check_ms: int) -> None:
        super().__init__(number, port)
        self.folder, self.container_check_ms = folder, container_check_ms

    def start(self) -> None:
        with (self.folder / "output.log").open("ab") as output:
            self.process = subprocess.Popen(
                [
                    *JAVA,
                    f"-Dzookeeper.DigestAuthenticationProvider.superDigest={SUPER_DIGEST}",
                    "-Dreadonlymode.enabled=true",
                    "-Dzookeeper.extendedTypesEnabled=true",
                    "-Dzookeeper.enforceQuota=true",
                    f"-Dznode.container.checkIntervalMs={self.container_check_ms}",
                    f"-Dzookeeper.log.dir={self.folder}",
                    "-cp",
                    class_path(),
                    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
                    str(self.folder / "zoo.cfg"),
                ],
                cwd=self.folder,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )

    def tail(self) -> str:
        path = self.folder / "output.log"
        return " | ".join(path.read_text("utf-8", "replace").splitlines()[-8:]) if path.exists() else ""


class ZooKeeper(Ensemble[ZooKeeperNode]):
    """An Apache ZooKeeper ensemble of `nodes` servers. A single server runs in standalone mode."""

    def __init__(self, folder: Path, nodes: int = 3, container_check_ms: int = NEVER_MS) -> None:
        base = reserved_base(nodes)
        self.nodes = {
            n: ZooKeeperNode(n, folder / f"zookeeper{n}", base + 10 * (n - 1), container_check_ms) for n in range(1, nodes + 1)
        }
        peers = [f"server.{n}={HOST}:{node.port + 1}:{node.port + 4}" for n, node in self.nodes.items()]
        for n, node in self.nodes.items():
            node.folder.mkdir(parents=True)
            (node.folder / "myid").write_text(f"{n}\n")
            lines = [
                "tickTime=2000",
                "initLimit=10",
                "syncLimit=5",
                f"dataDir={node.folder}",
                f"clientPort={node.port}",
                f"clientPortAddress={HOST}",
                "maxClientCnxns=0",
                "admin.enableServer=false",
                "4lw.commands.whitelist=*",
                *(peers if nodes > 1 else ()),
            ]
            (node.folder / "zoo.cfg").write_text("\n".join(lines) + "\n")

    @classmethod
    @contextmanager
    def running(cls, folder: Path, nodes: int = 3, container_check_ms: int = NEVER_MS) -> Iterator[ZooKeeper]:
        """Start an ensemble, and yield it once every server accepts sessions. All servers are killed when the block ends."""
        ensemble = cls(folder, nodes, container_check_ms)
        try:
            for node in ensemble.nodes.values():
                node.start()
            ensemble.wait_serving()
            yield ensemble
        finally:
            for node in ensemble.nodes.values():
                node.end()
