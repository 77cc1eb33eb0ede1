"""The ledger of expected skips: `tests/skips.txt` read, and skipped tests held against it.

A row is `node-id glob | part of the reason | when`. A skip is expected if a row's glob matches the test's id, the reason holds
the part, and the row's condition is true on this machine: so a test that is skipped for want of ZooKeeper is expected only where
ZooKeeper is in fact absent. The plugin around it is in conftest.py.
"""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import cache
from importlib import import_module
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

from tests.cpu_clock import CpuClock
from tests.interop import maven

ZOOKEEPER_JAR = Path("/usr/share/java/zookeeper.jar")  # Debian's package
OPENB = Path(__file__).resolve().parents[2] / "shared" / "data" / "openb"  # a trace, unless LOGGOS_OPENB names it


# The commits that users have, oldest first, with their feature levels.
RELEASES = {"a63df9d": 3, "c2ea9b6": 4, "0ca8ef90": 5, "ea337513": 6, "a7fb2078": 7, "a4525bf9": 8}
RELEASED = next(iter(RELEASES))  # the oldest
LAST_RELEASE = list(RELEASES)[-1]
DESCRIPTORS_WANTED = 10_200  # of the test that opens ten thousand connections


class HistoryMissing(Exception):
    """A CI run lacks the released commits."""


class Row(NamedTuple):
    """One kind of skip that is expected."""

    glob: str
    reason: str
    when: str


class Skip(NamedTuple):
    """A test that was skipped."""

    node_id: str
    reason: str


@cache
def may_mount() -> bool:
    """May this user mount a tmpfs in a mount namespace of its own?"""
    command = ["unshare", "--mount", "mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", "/mnt"]
    return shutil.which("unshare") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0


@cache
def may_make_pid_namespace() -> bool:
    """May this user run a command as the first process of a PID namespace?"""
    command = ["unshare", "--pid", "--fork", "--mount-proc", "true"]
    return shutil.which("unshare") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0


def runner_harness() -> ModuleType:
    """The module that knows what a runner may do here. It is imported only once a test has been skipped."""
    return import_module("tests.fleet.runner.harness")


@cache
def may_make_networks() -> bool:
    """May this user create network namespaces, and connect them with a bridge?"""
    if not all(shutil.which(program) for program in ("unshare", "nsenter", "ip")):
        return False
    command = ["unshare", "--net", "sh", "-c", "ip link add type bridge && ip link add type veth"]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def may_count_cpu() -> bool:
    try:
        CpuClock().close()
    except OSError:
        return False
    return True


def has_few_descriptors() -> bool:
    """May no process here open what ten thousand connections take?"""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    return hard != resource.RLIM_INFINITY and hard < DESCRIPTORS_WANTED


@cache
def has_small_disk() -> bool:
    """Is $TMPDIR in memory, or too full for the proxy to buffer 4,000 MiB beside the space that it leaves to others?"""
    probe = import_module("loggos.host.disk_probe")
    folder = Path(tempfile.gettempdir())
    return probe.file_system(folder) in probe.MEMORY_FILE_SYSTEMS or shutil.disk_usage(folder).free < 10 << 30


@cache
def has_java_compiler() -> bool:
    """Can `java` run a program from its source?"""
    if shutil.which("java") is None:
        return False
    return "jdk.compiler" in subprocess.run(["java", "--list-modules"], capture_output=True, text=True, check=False).stdout


@cache
def has_go_client() -> bool:
    """Is there a Go that has, or can fetch, the client that tests/interop/go names?"""
    command = ["go", "-C", str(Path(__file__).parent / "interop" / "go"), "mod", "download"]
    return shutil.which("go") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0


@cache
def has_go_kafka_clients() -> bool:
    """Is there a Go that has, or can fetch, franz-go, sarama and kafka-go?"""
    command = ["go", "-C", str(Path(__file__).parent / "streams" / "clients" / "languages" / "go"), "mod", "download"]
    return shutil.which("go") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0


@cache
def has_c_client() -> bool:
    """Is there a C compiler, and the header of ZooKeeper's client for it?"""
    command = ["cc", "-fsyntax-only", "-include", "zookeeper/zookeeper.h", "-x", "c", "/dev/null"]
    return shutil.which("cc") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0


def is_ci() -> bool:
    return os.environ.get("CI", "").lower() not in ("", "0", "false")


@cache
def has_released_commit() -> bool:
    """Return whether this checkout's history holds every release. A shallow clone or an unpacked archive does not.

    Every comparison with a release calls this first. Raises HistoryMissing in CI, where no comparison may be skipped.
    """
    command = ["git", "-C", str(Path(__file__).parent), "rev-list", "--no-walk", *RELEASES, "--"]
    is_present = shutil.which("git") is not None and subprocess.run(command, capture_output=True, check=False).returncode == 0
    if not is_present and is_ci():
        raise HistoryMissing(
            f"CI is set, and git cannot find the released commits ({', '.join(RELEASES)}) in this checkout, so the upgrade "
            "tests and the API check cannot run. Use a clone with its whole history: run `git fetch --unshallow`, or set "
            "`fetch-depth: 0` for actions/checkout."
        )
    return is_present


CONDITIONS: dict[str, Callable[[], bool]] = {
    "always": lambda: True,
    "no-zookeeper": lambda: not (ZOOKEEPER_JAR.exists() and shutil.which("java")),
    "no-curator": lambda: shutil.which("java") is None or maven.class_path(maven.CURATOR) is None,
    "no-maven": lambda: shutil.which("java") is None or maven.class_path(maven.ZOOKEEPER) is None,
    "no-kafka": lambda: shutil.which("java") is None or maven.class_path(maven.KAFKA) is None,
    "no-hadoop": lambda: shutil.which("java") is None or maven.class_path(maven.HADOOP) is None,
    "no-spark": lambda: not os.environ.get("LOGGOS_SPARK_PYTHON"),
    "no-actionlint": lambda: shutil.which("actionlint") is None,
    "no-npm": lambda: shutil.which("npm") is None,
    "no-promtool": lambda: shutil.which("promtool") is None,
    "no-seaweedfs": lambda: shutil.which("weed") is None,
    "no-second-python": lambda: not import_module("tests.fleet.code.machines").second_python(),
    "no-aws-sdk": lambda: maven.class_path(maven.AWS_SDK) is None,
    "no-s3-commands": lambda: not import_module("tests.interop.s3.tools").are_commands_installed(),
    "no-minio": lambda: import_module("tests.interop.minio.servers").MINIO is None,
    "no-s3-clients": lambda: not import_module("tests.interop.s3.tools").are_installed(),
    "no-faust": lambda: not import_module("tests.streams.clients.test_older_clients").PYTHON.exists(),
    "no-job-libraries": lambda: not import_module("tests.databases.redis.test_queue_watch").PYTHON.exists(),
    "no-pebble": lambda: shutil.which("pebble") is None,
    "no-bind": lambda: shutil.which("named") is None,
    "no-recent-pebble": lambda: not import_module("tests.fleet.pebble").RECENT_PEBBLE.exists(),
    "no-mmdebstrap": lambda: not import_module("tests.fleet.nginx_image").may_build(),
    "no-registry": lambda: not all(map(shutil.which, ("skopeo", "docker-registry"))),
    "no-buildah": lambda: not import_module("tests.fleet.images.building").MAY_BUILD,
    "no-compose": lambda: not import_module("tests.deployment.init.test_compose_file").COMPOSE,
    "no-databases": lambda: not import_module("tests.fleet.databases").are_installed(),
    "no-valkey": lambda: not import_module("tests.databases.redis.group").VALKEY,
    "no-pgbouncer": lambda: not import_module("tests.databases.postgres.pgbouncer").may_unpack_pgbouncer(),
    "no-pg-cron": lambda: not import_module("tests.databases.postgres.test_copies").has_extensions(),
    "no-postgis": lambda: not any(Path("/usr/share/postgresql").glob("*/extension/postgis_topology.control")),
    "one-postgres": lambda: len(import_module("loggos.databases.postgres.instance.programs").installed_versions()) < 2,
    "no-debezium": lambda: not import_module("tests.analytics.decoding.formats.peers").are_installed(),
    "no-sshd": lambda: not os.path.exists("/usr/sbin/sshd"),
    "no-kernel-tools": lambda: not all(map(shutil.which, ("make", "gcc", "flex", "bison", "bc"))),
    "no-nft": lambda: shutil.which("nft") is None,
    "no-curl": lambda: shutil.which("curl") is None,
    "no-jq": lambda: shutil.which("jq") is None,
    "no-kcat": lambda: shutil.which("kcat") is None,
    "no-java-compiler": lambda: not has_java_compiler(),
    "no-go-client": lambda: not has_go_client(),
    "no-go-kafka": lambda: not has_go_kafka_clients(),
    "no-c-client": lambda: not has_c_client(),
    "no-kubernetes": lambda: not all(map(shutil.which, ("etcd", "kube-apiserver", "kubectl"))),
    "no-chromium": lambda: not any(map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))),
    "no-h2load": lambda: shutil.which("h2load") is None,
    "no-haproxy": lambda: shutil.which("haproxy") is None,
    "no-mount": lambda: not may_mount(),
    "no-pid-namespace": lambda: not may_make_pid_namespace(),
    "no-network-namespace": lambda: not may_make_networks(),
    "no-redirects": lambda: not runner_harness().may_redirect(),
    "no-cgroups": lambda: not runner_harness().may_use_cgroups(),
    "no-containers": lambda: not runner_harness().may_run_containers(),
    "no-other-users": lambda: not runner_harness().may_change_users(),
    "no-landlock": lambda: not runner_harness().may_hide_files(),
    "no-guest": lambda: not (import_module("tests.guest.image").may_run_guests() and may_make_networks()),
    "no-bare-container": lambda: not import_module("tests.guest.bare.site").may_run_containers(),
    "no-systemd": lambda: shutil.which("systemd-analyze") is None,
    "not-root": lambda: os.geteuid() != 0,
    "not-linux": lambda: sys.platform != "linux",
    "no-write-sync": lambda: not hasattr(os, "RWF_DSYNC"),  # missing on macOS, and in Pythons built for an old C library
    "no-history": lambda: not has_released_commit(),
    "few-descriptors": has_few_descriptors,
    "no-cpu-clock": lambda: not may_count_cpu(),
    "small-disk": has_small_disk,
    "no-openb": lambda: not Path(os.environ.get("LOGGOS_OPENB", OPENB)).is_dir(),
}


def parse(text: str, conditions: Mapping[str, Callable[[], bool]] = CONDITIONS) -> list[Row]:
    """The rows of a ledger. ValueError names the line that is no row."""
    rows = []
    for number, line in enumerate(text.splitlines(), 1):
        if not line.strip() or line.startswith("#"):
            continue
        cells = [cell.strip() for cell in line.split("|")]
        if len(cells) != 3 or not all(cells):
            raise ValueError(f"line {number} is not `glob | reason | when`: {line}")
        if cells[2] not in conditions:
            raise ValueError(f"line {number}: no condition {cells[2]!r}; one of {', '.join(conditions)}")
        rows.append(Row(*cells))
    return rows


def unexpected(
    skips: Sequence[Skip], rows: Sequence[Row], conditions: Mapping[str, Callable[[], bool]] = CONDITIONS
) -> list[Skip]:
    """The skips that no row expects on this machine."""

    def expected(skip: Skip) -> bool:
        return any(fnmatchcase(skip.node_id, row.glob) and row.reason in skip.reason and conditions[row.when]() for row in rows)

    return [skip for skip in skips if not expected(skip)]
