"""The pytest plugin: its options, its cluster fixtures, and hooks that speed up a cluster's start and undo faults between tests.

It is loaded in every pytest run in which Loggos is installed, so it does almost nothing until a collected test may need a
cluster. Then the helper process that forks clusters starts in parallel with the collection. Under pytest-xdist, each worker has
its own helper.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Final

import pytest

from loggos.testing.cluster import Cluster, Server, preload, unload
from loggos.testing.fixtures import CLUSTERS, Scope, cluster_fixture, postgres_fixture

if TYPE_CHECKING:
    from loggos.testing.aws import AwsRedirect
    from loggos.testing.postgres import PostgresServer

NAMES: Final = (
    b"loggos_cluster",
    b"zookeeper_hosts",
    b"kafka_cluster",
    b"kafka_bootstrap_servers",
    b"files_cluster",
    b"webhdfs_url",
    b"s3_endpoint_url",
)
SCOPE_OPTIONS: Final = {
    "loggos_kafka_scope": ("kafka_cluster", "kafka_bootstrap_servers"),
    "loggos_files_scope": ("files_cluster", "webhdfs_url", "s3_endpoint_url"),
    "loggos_postgres_scope": ("postgres_url",),
}


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the ini option `loggos_nodes`, and those for the fixtures' scopes."""
    parser.addini("loggos_nodes", "Number of nodes of the fixture loggos_cluster; 3 survive the loss of one", default="1")
    parser.addini("loggos_scope", "Scope of loggos_cluster: session, package, module, class or function", default="session")
    for option, names in SCOPE_OPTIONS.items():
        parser.addini(option, f"Scope of {', '.join(names)}: session, package, module, class or function", default="function")


def pytest_collectstart(collector: pytest.Collector) -> None:
    """Start the helper process that forks test clusters if a test module's source mentions a cluster fixture.

    The helper then does its imports while pytest imports the test module.
    """
    if isinstance(collector, pytest.Module):
        text = collector.path.read_bytes()
        if any(name in text for name in NAMES):
            preload()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Start the helper process that forks test clusters as soon as a collected test uses a cluster fixture."""
    if "loggos_server" in getattr(item, "fixturenames", ()):
        preload()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Heal the faults that earlier tests injected into running clusters, and lead S3 clients to this test's cluster."""
    if "loggos_aws" in getattr(item, "fixturenames", ()):
        from loggos.testing.aws import redirect_of

        redirect_of(item.config).select(item)
    for cluster in item.config.stash.get(CLUSTERS, []):
        if cluster.faults.any:
            cluster.faults.heal()


def pytest_exception_interact(call: pytest.CallInfo[object], report: pytest.TestReport) -> None:
    """Add the remedy to pytest's error for a fixture whose scope is too narrow."""
    if call.excinfo and call.excinfo.errisinstance(pytest.fail.Exception):
        error = str(call.excinfo.value)
        for option, names in SCOPE_OPTIONS.items():
            if error.startswith("ScopeMismatch") and any(f"fixture {name} " in error for name in names):
                report.sections.append(("Loggos", f"To widen the scope of Loggos's fixture, set the pytest option {option}."))


def pytest_unconfigure() -> None:
    """Stop the helper process that forks test clusters, at the end of the test run."""
    unload()


@pytest.fixture(scope="session")
def loggos_server() -> Server:
    """The helper process that forks test clusters. Every cluster fixture depends on this one."""
    return preload()


def configured_scope(fixture_name: str, config: pytest.Config) -> Scope:
    """Return the scope that the ini options set for a fixture."""
    option = next((option for option, names in SCOPE_OPTIONS.items() if fixture_name in names), "loggos_scope")
    scope: Scope = config.getini(option)
    return scope


loggos_cluster = cluster_fixture(scope=configured_scope)


@pytest.fixture(scope=configured_scope)
def zookeeper_hosts(loggos_cluster: Cluster) -> str:
    """The ZooKeeper connection string of `loggos_cluster`: "host:port", separated by commas."""
    return loggos_cluster.hosts


kafka_cluster = cluster_fixture(nodes=1, scope=configured_scope, kafka=True)


@pytest.fixture(scope=configured_scope)
def kafka_bootstrap_servers(kafka_cluster: Cluster) -> str:
    """The Kafka bootstrap servers ("host:port") of a cluster that by default only this test uses."""
    return kafka_cluster.kafka


files_cluster = cluster_fixture(nodes=1, scope=configured_scope, files=True)


@pytest.fixture(scope=configured_scope)
def webhdfs_url(files_cluster: Cluster) -> str:
    """The WebHDFS URL ("http://host:port") of a cluster that by default only this test uses."""
    return files_cluster.webhdfs[0]


@pytest.fixture(scope="session")
def loggos_aws(pytestconfig: pytest.Config) -> AwsRedirect:
    """What leads S3 clients to a test cluster. Every S3 fixture depends on this one."""
    from loggos.testing.aws import redirect_of

    return redirect_of(pytestconfig)


@pytest.fixture(scope=configured_scope)
def s3_endpoint_url(request: pytest.FixtureRequest, files_cluster: Cluster, loggos_aws: AwsRedirect) -> Iterator[str]:
    """The S3 endpoint of `files_cluster`. S3 clients are led to it, including boto3 clients that exist already."""
    with loggos_aws.leading_to(files_cluster.s3[0], request) as url:
        yield url


@pytest.fixture(scope="session")
def loggos_postgres() -> Iterator[PostgresServer]:
    """The test run's PostgreSQL server. Every database fixture depends on this one."""
    from loggos.testing.postgres import PostgresServer

    with closing(PostgresServer()) as server:
        yield server


postgres_url = postgres_fixture(scope=configured_scope)
