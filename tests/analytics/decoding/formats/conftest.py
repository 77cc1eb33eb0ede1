"""One cluster for each file of tests that read formats through SQL and tables."""

import pytest

from loggos.host.processes import child_environment
from loggos.testing import start_cluster
from tests.cli.forked import run_loggos


class Reader:
    """Runs commands and queries on a cluster."""

    def __init__(self, cluster, client):
        self.brokers = cluster.kafka
        self._hosts = cluster.hosts
        self._client = client

    def run(self, *arguments):
        done = run_loggos([*arguments, "--cluster", self._hosts], child_environment(), 300)
        assert done.returncode == 0, done.stderr

    def rows(self, query):
        return self._client.sql(query).to_pylist()


@pytest.fixture(scope="module")
def reader():
    with start_cluster(1, kafka=True, files=True) as cluster, cluster.connect() as client:
        yield Reader(cluster, client)
