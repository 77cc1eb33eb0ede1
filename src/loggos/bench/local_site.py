"""Starts a local cluster for benchmarks, deploys applications on it, and measures what Loggos's own processes consume.

A *site* is such a cluster: it is started by `loggos up`, with TLS and otherwise the default settings. A process's *role* is its
job within Loggos. Among the roles are the *runner*, which starts a node's workloads, a *launcher*, which supervises one database
instance, and Patroni, which manages PostgreSQL's fail-over.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

import psutil

from loggos.bench.clusters import free_base_port
from loggos.bench.installation import install

# DATABASES, SERVICE and SHOP are parts of a fleet.toml, the file that describes an application.
DATABASES: Final = """
[postgres.db]
replicas = 3
cpu = 0.1

[redis.queue]
replicas = 3
cpu = 0.1
"""
# A minimal web service. Its log of requests is discarded, because gunicorn writes none by default either.
SERVICE: Final = """
[service.web]
command = "exec python -m http.server --bind $LOGGOS_HOST $PORT 2>/dev/null"
code = false
route = "{name}.example.org"
ready = "/"
cpu = 0.01
memory = "64MiB"
"""
SHOP: Final = DATABASES + SERVICE.format(name="shop") + 'replicas = 2\nuses = ["db", "queue"]\n'
# The roles that are recognised by a part of the command line. The other processes of Loggos are named "loggos-ROLE".
ROLES: Final = {
    "patroni.yml": "Patroni",
    "fleet.redis.launcher": "Redis launcher",
    "fleet.postgres.launcher": "PostgreSQL launcher",
}
# The names of the metrics, which are also the labels in a report.
CPU: Final = "CPU, % of a core"
MEMORY: Final = "memory, MiB"
WAKE_UPS: Final = "wake-ups per second"
STARTS: Final = "processes started per minute"
ALL: Final = "all"  # the pseudo-role for the sum over all roles
SCAN_S: Final = 0.01  # the time between two scans for started processes. A process that lives for less may be missed.

Use = dict[tuple[str, str], float]  # the measured values, by metric (such as CPU) and role


class _Totals(NamedTuple):
    """What a process has used so far. `cpu_s` includes its ended children, and `memory_bytes` is its proportional set size.

    `wake_ups` counts the voluntary context switches of all its threads.
    """

    cpu_s: float
    wake_ups: int
    memory_bytes: int


def role_of(process: psutil.Process) -> str:
    """Return what a process does for Loggos, or "" for the databases' own programs and the applications."""
    # PostgreSQL's launcher is named "loggos-database", and gets a more exact role from its command line.
    if process.name().startswith("loggos-") and process.name() != "loggos-database":
        return process.name().removeprefix("loggos-")
    line = " ".join(process.cmdline())
    return next((role for part, role in ROLES.items() if part in line), "")


class LocalSite:
    """A running cluster whose data is below `directory`. `nodes` are as `loggos up --json` prints them."""

    def __init__(self, directory: Path, python: str, environment: dict[str, str], up: subprocess.Popen[str]) -> None:
        started = json.loads(up.stdout.readline() if up.stdout else "")
        self.nodes: list[dict[str, Any]] = started["nodes"]
        self.profile: str = started["profile"]
        self.ui: str = started["ui"]  # the console's URL
        self._directory = directory
        self._python = python
        self._up = psutil.Process(up.pid)
        hosts = ",".join(node["zookeeper"] for node in self.nodes)
        self.environment = environment | {"LOGGOS_CLUSTER": hosts, "LOGGOS_PROFILE": self.profile}

    def loggos(self, *words: str, check: bool = True) -> Any:
        """Run a `loggos` command on this cluster, and return its JSON. With `check`, a failure raises RuntimeError."""
        command = [self._python, "-m", "loggos", *words, "--json"]
        done = subprocess.run(command, cwd=self._directory, env=self.environment, capture_output=True, check=False)
        if check and done.returncode:
            raise RuntimeError(f"`loggos {' '.join(words)}` has failed: {done.stdout.decode()}{done.stderr.decode()}")
        return json.loads(done.stdout)

    def apply(self, application: str, tables: str) -> None:
        """Deploy an application whose fleet.toml has the TOML text `tables`, and wait until it is ready."""
        (self._directory / application).mkdir(exist_ok=True)
        (self._directory / application / "fleet.toml").write_text(f'[application]\nname = "{application}"\n{tables}')
        self.loggos("fleet", "apply", application)

    def processes(self) -> set[psutil.Process]:
        """Return the cluster's processes, including its tasks."""
        # A runner detaches from its parent, so it is no descendant of `loggos up`. It is found by the directory in its command
        # line.
        home = str(self._directory)
        roots = [member for member in psutil.process_iter(["cmdline"]) if home in " ".join(member.info["cmdline"] or ())]
        return {member for root in (self._up, *roots) for member in _with_descendants(root)}

    def roles(self) -> dict[psutil.Process, str]:
        """Return the role of each process of Loggos itself in this cluster."""
        roles = {}
        for process in self.processes():
            with suppress(psutil.Error):
                if role := role_of(process):
                    roles[process] = role
        return roles

    def watch(self, seconds: float) -> Use:
        """Watch the processes for some seconds, and return each metric for each role, and for all roles together."""
        roles = self.roles()
        before = {process: _totals(process) for process in roles}
        starts = _count_starts({process.pid: role for process, role in roles.items()}, seconds)
        use: Use = defaultdict(float)
        for process, role in roles.items():
            now = _totals(process)
            if not now.memory_bytes:  # The process has ended.
                continue
            earlier = before[process]
            for row in role, ALL:
                use[CPU, row] += 100 * (now.cpu_s - earlier.cpu_s) / seconds
                use[WAKE_UPS, row] += (now.wake_ups - earlier.wake_ups) / seconds
                use[MEMORY, row] += now.memory_bytes / 2**20
        for role, count in starts.items():
            for row in role, ALL:
                use[STARTS, row] += 60 * count / seconds
        return use


def _with_descendants(root: psutil.Process) -> list[psutil.Process]:
    try:
        return [root, *root.children(recursive=True)]
    except psutil.Error:
        return []


def _totals(process: psutil.Process) -> _Totals:
    """Return what a process has used, or zeros if it has ended."""
    wake_ups = 0
    try:
        for thread in process.threads():
            with suppress(psutil.NoSuchProcess):
                wake_ups += psutil.Process(thread.id).num_ctx_switches().voluntary
        times = process.cpu_times()
        cpu_s = times.user + times.system + times.children_user + times.children_system
        return _Totals(cpu_s, wake_ups, process.memory_full_info().pss)
    except psutil.Error:
        return _Totals(0.0, 0, 0)


def _count_starts(roles: dict[int, str], seconds: float) -> Counter[str]:
    """Watch for some seconds, and count the children that the processes of each role start. `roles` is by process id."""
    starts = Counter[str]()
    known = set(psutil.pids())
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        time.sleep(SCAN_S)
        present = set(psutil.pids())
        for pid in present - known:
            with suppress(psutil.Error):
                if role := roles.get(psutil.Process(pid).ppid()):
                    starts[role] += 1
        known = present
    return starts


@contextmanager
def local_site(directory: Path, nodes: int = 3, source: Path | None = None, base: int = 0) -> Iterator[LocalSite]:
    """Run a cluster for the duration of the context, with the code in `source`, or else the installed one.

    `base` is the cluster's first port, or 0 to choose a free range.
    """
    directory.mkdir(exist_ok=True)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("LOGGOS_")}
    python = sys.executable if source is None else str(install(source, directory / "venv"))
    base = base or free_base_port(nodes=nodes)
    flags = ["--secure", "--json", f"--nodes={nodes}", f"--data={directory / 'data'}", f"--base-port={base}"]
    command = [python, "-m", "loggos", "up", *flags]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as up:
        try:
            yield LocalSite(directory, python, environment, up)
        finally:
            up.terminate()
