"""`loggos bench backup`: by how much an encrypted backup raises the memory of each node's processes, and of the command."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from loggos import __version__
from loggos.bench import workspace
from loggos.bench.clusters import ClusterError, free_base_port
from loggos.bench.report import BenchReport, Table
from loggos.bench.tls import System, running_system
from loggos.client import kafka_admin
from loggos.host.processes import child_environment, peak_bytes, process_tree, reset_peak, rss_bytes
from loggos.protocols.kafka.client import Kafka

MIB: Final = 1 << 20
TOTAL_BYTES: Final = 5_000_000_000
RISE_MAX_MIB: Final = 100
FILES: Final = 10
PARTITIONS: Final = 3
RECORD_BYTES: Final = 50_000
_SAMPLE_S: Final = 0.02


class Memory:
    """The resident memory of a process, in bytes. On Linux the kernel records the peak, and elsewhere it is sampled."""

    def __init__(self, process: psutil.Process) -> None:
        self._process = process
        reset_peak(process)
        self.before = self.peak = rss_bytes(process)

    def sample(self) -> None:
        """Update `peak`."""
        self.peak = max(self.peak, peak_bytes(self._process) or rss_bytes(self._process))


class _Finished(NamedTuple):
    output: str
    seconds: float
    peak_bytes: int


def _command(words: list[str], environment: dict[str, str], watched: Iterable[Memory] = ()) -> _Finished:
    """Run `loggos backup`, and sample the memory of other processes meanwhile. Raises ClusterError if it fails."""
    began_s = time.monotonic()
    command = [sys.executable, "-m", "loggos", "backup", *words]
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors:
        with subprocess.Popen(command, stdout=output, stderr=errors, env=environment) as process:
            own = Memory(psutil.Process(process.pid))
            while process.poll() is None:
                time.sleep(_SAMPLE_S)
                for memory in (own, *watched):
                    memory.sample()
        output.seek(0)
        errors.seek(0)
        if process.returncode:
            raise ClusterError(f"`loggos backup {words[0]}` failed: {errors.read()[-500:].strip()}")
        return _Finished(output.read(), time.monotonic() - began_s, own.peak)


def _fill(system: System, total_bytes: int) -> None:
    """Write random bytes, half into files and half into a topic. One replica of each saves disk space: a backup reads one."""
    records = -(-total_bytes // (2 * FILES * RECORD_BYTES))
    for number in range(FILES):
        with system.client.fs.open(f"/bench/{number}", "wb", replication=1) as file:
            for _ in range(records):
                file.write(os.urandom(RECORD_BYTES))
    with Kafka(system.client._shared_brokers().servers(), profile=system.admin) as kafka:
        kafka_admin.create(kafka, "bench", PARTITIONS, 1, {})
    for _ in range(FILES):
        system.client.topic("bench", bytes).send_all(os.urandom(RECORD_BYTES) for _ in range(records))


def _name(process: psutil.Process, root: int) -> str:
    if process.pid == root:
        return "loggos up"
    return f"control process {process.pid}" if process.ppid() == root else f"child {process.pid} of {process.ppid()}"


def run(options: workspace.SuiteOptions) -> BenchReport:
    """Fill a secured cluster, back it up into a folder, verify the backup, and return the benchmark report."""
    total_bytes = int(TOTAL_BYTES * options.share)
    report = BenchReport("Backup: the peak rise in the memory of every process")
    with (
        workspace.directory(options.data, report) as home,
        running_system(home / "cluster", free_base_port(), is_secure=True) as system,
    ):
        report.facts["systems"] = f"Loggos {__version__}: `loggos up --secure`"
        report.facts["load"] = f"{total_bytes / 1e9:g} GB of random bytes, half in files and half in a topic, with one replica"
        report.facts["method"] = "one encrypted backup into a folder; a command's baseline is `loggos backup ls` of an empty one"
        options.progress("filling the cluster")
        _fill(system, total_bytes)
        options.progress("backing up and verifying")
        try:
            _measure(system, home, total_bytes, report)
        except ClusterError as error:
            report.problems.append(str(error))
    return report


def _measure(system: System, home: Path, total_bytes: int, report: BenchReport) -> None:
    url = str(home / "backups")
    idle = _command(["ls", url], child_environment())
    variables = {"LOGGOS_PROFILE": str(home / "cluster/admin.profile"), "LOGGOS_BACKUP_PASSPHRASE": secrets.token_hex(16)}
    environment = child_environment() | variables
    servers = {_name(process, system.pid): Memory(process) for process in process_tree(system.pid)}
    backup = _command([url, "--json"], environment, servers.values())
    stored_bytes = json.loads(backup.output)["stored_bytes"]
    if stored_bytes < total_bytes:
        raise ClusterError(f"the backup has stored only {stored_bytes:,} of {total_bytes:,} bytes")
    commands = {"loggos backup": backup, "loggos backup verify": _command(["verify", url], environment)}
    sizes = {name: (idle.peak_bytes, each.peak_bytes) for name, each in commands.items()}
    sizes |= {name: (memory.before, memory.peak) for name, memory in servers.items()}
    rises = {name: (peak - before) / MIB for name, (before, peak) in sizes.items()}
    rows: list[tuple[str, ...]] = []
    for name, (before, peak) in sizes.items():
        verdict = f"{RISE_MAX_MIB}: {'met' if rises[name] <= RISE_MAX_MIB else 'NOT met'}"
        rows.append((name, f"{before / MIB:.0f}", f"{peak / MIB:.0f}", f"{rises[name]:.0f}", verdict))
    report.tables.append(Table("Resident memory in MiB", ("process", "before", "peak", "rise", "floor"), rows))
    rows = [(name, f"{each.seconds:.1f}", f"{stored_bytes / each.seconds / 1e6:.0f}") for name, each in commands.items()]
    report.tables.append(Table("Time", ("command", "seconds", "MB/s"), rows))
    report.data |= {"stored_bytes": stored_bytes, "rise_mib": rises}
    report.problems += [f"the memory of {name} rose by {rise:.0f} MiB" for name, rise in rises.items() if rise > RISE_MAX_MIB]
