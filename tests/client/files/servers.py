"""Fixtures for tests of file clients. Each module gets a Loggos cluster, and in the full tier also an Apache HDFS cluster."""

from __future__ import annotations

import shutil
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from loggos.bench.hadoop import Hadoop, Hdfs
from loggos.client.errors import ConnectError
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.host.processes import child_environment
from loggos.testing import start_cluster
from loggos.testing.cluster import Cluster
from tests.interop import maven
from tests.reserved_ports import reserved_base

MB = 1 << 20


def hadoop_in(directory: Path) -> Hadoop:
    jars = maven.class_path(maven.HADOOP) if shutil.which("java") else None
    if jars is None:
        pytest.skip("Apache Hadoop cannot be had: it needs java and mvn")
    return Hadoop(jars.removesuffix("/*"), directory)


@pytest.fixture(scope="module")
def file_server() -> Iterator[Cluster]:
    with start_cluster(1, files=True) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def hdfs(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hdfs]:
    servers = Hdfs(hadoop_in(tmp_path_factory.mktemp("hdfs")), reserved_base(1), datanodes=1)
    try:
        servers.start()
        yield servers
    finally:
        servers.stop()


@pytest.fixture(params=["file_server", pytest.param("hdfs", marks=[pytest.mark.full, pytest.mark.interop])])
def either(request: pytest.FixtureRequest) -> Cluster | Hdfs:
    return request.getfixturevalue(request.param)


@pytest.fixture
def fs(either: Cluster | Hdfs) -> LoggosFileSystem:
    return LoggosFileSystem(either.hosts) if isinstance(either, Cluster) else LoggosFileSystem(webhdfs=either.webhdfs[0])


@pytest.fixture
def top() -> str:
    """Return a unique directory path for the test, without creating the directory."""
    return f"/t{uuid.uuid4().hex}"


@pytest.fixture(scope="module")
def with_trash(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a node with the trash enabled, and yield its WebHDFS address as HOST:PORT."""
    home, port = tmp_path_factory.mktemp("node"), reserved_base(1)
    (home / "node.toml").write_text(f"[files]\nport = {port + 2}\ntrash_minutes = 1440\n")
    words = f"node --config node.toml --id 1 --data data --base-port {port} --voter 1=127.0.0.1:{port + 4}".split()
    with subprocess.Popen([sys.executable, "-m", "loggos", *words], cwd=home, env=child_environment()) as node:
        try:
            while node.poll() is None:
                with suppress(ConnectError):
                    LoggosFileSystem(webhdfs=f"127.0.0.1:{port + 2}").ls("/")
                    break
                time.sleep(0.05)
            assert node.poll() is None
            yield f"127.0.0.1:{port + 2}"
        finally:
            node.terminate()
