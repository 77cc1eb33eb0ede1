"""One cluster for each file, shared by the tests that inject no faults into it."""

import pytest

from loggos.testing import start_cluster
from tests.analytics.tables.kit import new_name


@pytest.fixture(scope="module")
def cluster():
    with start_cluster(1, kafka=True, files=True) as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.connect() as connected:
        yield connected


@pytest.fixture
def name():
    return new_name()
