"""The pytest plugin: options, fixtures, and when clusters get ready and get well.

It is loaded in every pytest run where Loggos is installed, so it costs next to nothing until a collected test may want a cluster:
then the process that starts clusters gets ready while that test's module is imported and further ones are collected. Under
pytest-xdist each worker has its own.
"""

from __future__ import annotations

from typing import Final

import pytest

from loggos.testing.cluster import Cluster, Server, preload, unload
from loggos.testing.fixtures import CLUSTERS, Scope, cluster_fixture

NAMES: Final = (
    b"loggos_cluster", b"zookeeper_hosts", b"kafka_cluster", b"kafka_bootstrap_servers", b"files_cluster", b"webhdfs_url"
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("loggos_nodes", "Nodes of the fixture loggos_cluster: 1, or 3 to survive the loss of one", default="1")
    parser.addini("loggos_scope", "How long one cluster is used: session, package, module, class or function", default="session")


def pytest_collectstart(collector: pytest.Collector) -> None:
    """A module that names a fixture of ours will want it: its own imports take as long as ours."""
    if isinstance(collector, pytest.Module):
        text = collector.path.read_bytes()
        if any(name in text for name in NAMES):
            preload()


def pytest_itemcollected(item: pytest.Item) -> None:
    if "loggos_server" in getattr(item, "fixturenames", ()):
        preload()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """What an earlier test did to a cluster that this one may use is over."""
    for cluster in item.config.stash.get(CLUSTERS, []):
        if cluster.faults.any:
            cluster.faults.heal()


def pytest_unconfigure() -> None:
    unload()


@pytest.fixture(scope="session")
def loggos_server() -> Server:
    """The process that starts clusters."""
    return preload()


def scope_wanted(fixture_name: str, config: pytest.Config) -> Scope:
    scope: Scope = config.getini("loggos_scope")
    return scope


loggos_cluster = cluster_fixture(scope=scope_wanted)


@pytest.fixture(scope=scope_wanted)
def zookeeper_hosts(loggos_cluster: Cluster) -> str:
    """The addresses of `loggos_cluster`: "host:port", with commas between several."""
    return loggos_cluster.hosts


kafka_cluster = cluster_fixture(nodes=1, scope="function", kafka=True)


@pytest.fixture
def kafka_bootstrap_servers(kafka_cluster: Cluster) -> str:
    """A Kafka of this test's own: "host:port", for every client."""
    return kafka_cluster.kafka


files_cluster = cluster_fixture(nodes=1, scope="function", files=True)


@pytest.fixture
def webhdfs_url(files_cluster: Cluster) -> str:
    """A WebHDFS of this test's own: "http://host:port", for every client."""
    return files_cluster.webhdfs[0]
