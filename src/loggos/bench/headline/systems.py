"""Starts the systems of the headline benchmark. Each `start_` function registers its cleanup on a stack, and returns a `System`.

All processes stay in this Unix session, because Linux divides CPU time among sessions, and a system with three would get more.
"""

from __future__ import annotations

import compileall
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import psutil

from loggos.base.errors import ConfigError
from loggos.bench import host_probe, wire
from loggos.bench.clusters import HOST, Cluster, ClusterError, free_base_port
from loggos.bench.etcd import EtcdCluster
from loggos.bench.hadoop import Hadoop, Hdfs
from loggos.bench.local_site import SHOP, LocalSite, local_site
from loggos.bench.peers import LoggosCluster, ProcessPerNode, ZooKeeperCluster
from loggos.bench.streams.peers import ApacheKafka
from loggos.bench.worker import Worker
from loggos.host.processes import process_tree, signal_tree
from loggos.node.ports import KAFKA, WEBHDFS
from loggos.security.profile import Profile, load_profile

SOURCE: Final = Path(__file__).resolve().parents[3]
_MACHINES_STOP_S: Final = 120
_TLS_PORT: Final = 3  # of a ZooKeeper node, counted from its client port
_KAFKA_SETTINGS: Final = {
    "log.segment.delete.delay.ms": "1000",  # with the next one, bounds the disk use
    "log.initial.task.delay.ms": "100",
    "initial.broker.registration.timeout.ms": "240000",  # on a busy machine, a broker would exit before the quorum forms
}


@dataclass(frozen=True, slots=True)
class System:
    """A running system, with the addresses of the protocols that it serves. `pids()` returns the roots of its process trees."""

    version: str
    pids: Callable[[], list[int]]
    cluster: Cluster | None = None
    addresses: tuple[wire.Address, ...] = ()
    brokers: str = ""
    webhdfs_port: int = 0
    profile: Profile | None = None
    topic_settings: dict[str, str] = field(default_factory=dict)
    site: LocalSite | None = None
    machines: Worker | None = None

    def processes(self) -> list[psutil.Process]:
        """Return all of the system's processes."""
        return [process for pid in self.pids() for process in process_tree(pid)]

    def cpu_clock(self) -> Callable[[], float]:
        """Return a cheap function that reads the CPU seconds of the present processes.

        It uses the clocks of clock_getcpuclockid(3), because /proc counts in steps of 10 ms, too coarse for an idle node.
        """
        readings = {~process.pid << 3 | 2: 0.0 for process in self.processes()}

        def read() -> float:
            for clock in readings:
                with suppress(OSError):  # a process that has exited keeps its last reading
                    readings[clock] = time.clock_gettime(clock)
            return sum(readings.values())

        return read

    def pss_bytes(self) -> int:
        """Return the proportional set size of all processes, in which a shared page is divided among its users."""
        total = 0
        for process in self.processes():
            with suppress(psutil.NoSuchProcess):
                total += process.memory_full_info().pss
        return total


class SourceCluster(LoggosCluster):
    """`loggos up --restart` from the code in the directory `source`. It has started when `up` says so."""

    own_session = False

    def __init__(self, directory: Path, source: Path, *flags: str) -> None:
        super().__init__(directory, revive=True)
        self.source = source
        self._flags = flags

    def command(self) -> list[str]:
        return ["env", f"PYTHONPATH={self.source}", *super().command(), *self._flags]

    def wait_serving(self, nodes: range) -> None:
        try:
            self.launcher.describe()
        except ClusterError:
            raise ClusterError(f"`loggos up` did not start; {self.last_output()}") from None


class _SecuredZooKeeper(ZooKeeperCluster):
    """An ensemble with TLS for clients and between the nodes. The plain client port serves only the probes."""

    def config(self, node: int) -> str:
        lines = [
            f"secureClientPortAddress={HOST}",
            f"secureClientPort={self.client_port(node) + _TLS_PORT}",
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
            "sslQuorum=true",
            "ssl.clientAuth=none",
        ]
        for prefix in ("ssl", "ssl.quorum"):
            lines.append(f"{prefix}.keyStore.location={self.directory / 'node.pem'}")
            lines.append(f"{prefix}.trustStore.location={self.directory / 'ca.pem'}")
        return super().config(node) + "\n".join(lines) + "\n"


def _compiled_source(commit: str | None, directory: Path) -> Path:
    if commit is None:
        compileall.compile_dir(SOURCE / "loggos", quiet=2)
        return SOURCE
    from loggos.bench.against_releases import unpack  # needs a Kafka client

    try:
        return directory / commit / "src" if (directory / commit).exists() else unpack(commit, directory / commit)
    except (OSError, subprocess.CalledProcessError):
        raise ConfigError(f"cannot find commit {commit}: run this in a full git clone, or choose other peers") from None


def start_loggos(directory: Path, stack: ExitStack, commit: str | None = None, *, secure: bool = False) -> System:
    """Start this checkout or a commit, on this interpreter and with compiled bytecode."""
    cluster = SourceCluster(directory, _compiled_source(commit, directory.parent), *(["--secure"] if secure else []))
    stack.callback(cluster.stop)
    cluster.start()
    return System(
        "" if commit else f"Loggos {cluster.version()}",
        lambda: [cluster.launcher.process.pid],
        cluster,
        cluster.addresses,
        ",".join(f"{host}:{port + KAFKA}" for host, port in cluster.addresses),
        cluster.base_port + WEBHDFS,
        load_profile(cluster.launcher.describe()["profile"]) if secure else None,
    )


def start_site(directory: Path, stack: ExitStack, commit: str | None = None) -> System:
    """Start a secured cluster that runs PostgreSQL, Redis and a web service, which needs their programs and a package index."""
    site = stack.enter_context(local_site(directory, source=_compiled_source(commit, directory.parent)))
    site.apply("shop", SHOP)
    return System("", lambda: [process.pid for process, role in site.roles().items() if role in ("control", "runner")], site=site)


def start_machines(directory: Path, stack: ExitStack) -> System:
    """Start a site on three machines in namespaces. It needs root and a checkout, because the tests' helpers make those."""
    if os.geteuid() or not (SOURCE.parent / "bench/pulled_plug").is_dir():
        raise ConfigError("a site's fail-over needs root and a git clone of Loggos")
    directory.mkdir(exist_ok=True)
    worker = Worker("bench.pulled_plug.worker", str(directory), SOURCE.parent)
    stack.callback(worker.finish, _MACHINES_STOP_S)
    return System("", lambda: [worker.process.pid], machines=worker)


def _kill(pids: Callable[[], list[int]]) -> None:
    """Spare a peer its orderly shutdown, in which the last node waits for a quorum that is gone."""
    for pid in pids():
        signal_tree(pid, signal.SIGKILL)


def _start_nodes(cluster: ProcessPerNode, stack: ExitStack, profile: Profile | None = None) -> System:
    def pids() -> list[int]:
        return [pid for node in cluster.processes if (pid := cluster.root_pid(node))]

    cluster.own_session = False
    stack.callback(cluster.stop)
    stack.callback(_kill, pids)
    cluster.start()
    addresses = tuple((host, port + (_TLS_PORT if profile else 0)) for host, port in cluster.addresses)
    java = f", {host_probe.first_line('java', '-version')}" if cluster.is_jvm else ""
    return System(f"{cluster.label} {cluster.version()}{java}", pids, cluster, addresses, profile=profile)


def start_etcd(directory: Path, stack: ExitStack) -> System:
    """Start etcd."""
    return _start_nodes(EtcdCluster(directory), stack)


def start_zookeeper(directory: Path, stack: ExitStack) -> System:
    """Start Apache ZooKeeper."""
    return _start_nodes(ZooKeeperCluster(directory), stack)


def start_secured_zookeeper(directory: Path, stack: ExitStack) -> System:
    """Start Apache ZooKeeper with a certificate of the kind that Loggos issues."""
    from loggos.security.certificates import create_authority, issue_certificate

    authority = create_authority("bench", time.time())
    directory.mkdir()
    (directory / "ca.pem").write_text(authority.certificate)
    (directory / "node.pem").write_text(issue_certificate(authority, 0, [HOST, "localhost"], time.time()))
    return _start_nodes(_SecuredZooKeeper(directory), stack, Profile((), (), "bench", secrets.token_hex(), authority.certificate))


def start_kafka(directory: Path, stack: ExitStack, *, secure: bool = False) -> System:
    """Start Apache Kafka."""
    brokers = ApacheKafka(directory, free_base_port(), os.environ.get("KAFKA_HOME"), secure=secure)
    brokers.extra_settings = _KAFKA_SETTINGS
    stack.callback(brokers.stop)
    stack.callback(_kill, brokers.pids)
    brokers.start()
    return System(brokers.version().partition(",")[0], brokers.pids, brokers=brokers.servers, profile=brokers.profile)


def start_hdfs(directory: Path, stack: ExitStack) -> System:
    """Start a NameNode and three DataNodes."""
    hadoop = Hadoop(os.environ.get("HADOOP_HOME"), directory)
    hdfs = Hdfs(hadoop, free_base_port())
    stack.callback(hdfs.stop)
    hdfs.start()
    return System(f"Apache Hadoop {hadoop.version}", hdfs.pids, webhdfs_port=hdfs.base_port)
