"""Setup that the benchmarks share: a data directory on a real disk, and the creation and cleanup of clusters."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from loggos.base.errors import ConfigError
from loggos.bench import host_probe
from loggos.bench.clusters import Cluster, free_base_port
from loggos.bench.peers import LoggosCluster, ZooKeeperCluster
from loggos.bench.report import BenchReport
from loggos.bench.rounds import WarmUpLimits
from loggos.host.disk_probe import MEMORY_FILE_SYSTEMS, file_system

PEERS: Final = ("zookeeper", "none")


@dataclass(frozen=True, slots=True, kw_only=True)
class Systems:
    """Which systems a benchmark measures (Loggos, and a `peer` such as ZooKeeper), and where their data goes (`data`).

    `limits` bounds their warm-up, and `progress` is called with each progress message.
    """

    peer: str = "zookeeper"
    loggos: bool = True
    data: Path | None = None
    limits: WarmUpLimits = field(default_factory=WarmUpLimits)
    progress: Callable[[str], None] = lambda line: None


@dataclass(frozen=True, slots=True)
class SuiteOptions:
    """The settings of the files and jobs benchmarks. `only` selects one workload, and `share` scales the default data sizes."""

    has_peers: bool
    only: str | None
    share: float
    repeats: int
    data: Path | None
    progress: Callable[[str], None]


def check_disk(parent: Path, kind: str) -> None:
    """Raise ConfigError if the file system type `kind` is memory-backed, because results from it would be meaningless."""
    if kind in MEMORY_FILE_SYSTEMS:
        raise ConfigError(f"{parent} is in memory, where fdatasync costs nothing: choose a directory on a disk with --data")


@contextmanager
def directory(data: Path | None, report: BenchReport) -> Iterator[Path]:
    """Create a temporary directory on a real disk for the `with` block, and describe the machine in the report.

    Its parent is `data`, by default the system's temporary directory or, if that is in memory, the current one. Raises
    ConfigError on a memory-backed file system.
    """
    parent = data or Path(tempfile.gettempdir())
    if data is None and file_system(parent) in MEMORY_FILE_SYSTEMS:
        parent = Path.cwd()
    parent.mkdir(parents=True, exist_ok=True)
    check_disk(parent, file_system(parent))
    with tempfile.TemporaryDirectory(prefix="loggos-bench-", dir=parent, ignore_cleanup_errors=True) as path:
        report.facts |= host_probe.machine_facts(Path(path))
        report.notes += host_probe.warnings()
        yield Path(path)


def make_clusters(systems: Systems, home: Path, *, revive: bool = False) -> list[Cluster]:
    """Return the Loggos and ZooKeeper clusters that `systems` selects, with their data under `home`, without starting them.

    With `revive`, the Loggos cluster restarts killed nodes automatically.
    """
    if systems.peer not in PEERS:
        raise ConfigError(f"unknown peer {systems.peer!r}: choose one of {', '.join(PEERS)}")
    clusters: list[Cluster] = [LoggosCluster(home / "loggos", revive=revive)] if systems.loggos else []
    if systems.peer == "zookeeper":
        port = free_base_port([cluster.base_port for cluster in clusters])
        clusters.append(ZooKeeperCluster(home / "zookeeper", base_port=port))
    if not clusters:
        raise ConfigError("nothing to measure: Loggos is skipped and there is no peer")
    return clusters


@contextmanager
def cleanup_on_exit(clusters: list[Cluster]) -> Iterator[None]:
    """Stop the clusters and remove their data at the end of the `with` block, even after an exception."""
    with ExitStack() as stack:
        for cluster in clusters:
            stack.callback(cluster.remove)
            stack.callback(cluster.stop)
        yield


def version_lines(clusters: list[Cluster]) -> list[str]:
    """Return the version of each running system, including the Java version for ZooKeeper."""
    lines = []
    for cluster in clusters:
        java = f", {host_probe.first_line('java', '-version')}" if isinstance(cluster, ZooKeeperCluster) else ""
        lines.append(f"{cluster.label} {cluster.version()}{java}")
    return lines
