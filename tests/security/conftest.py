import pytest

from tests.security.secured import secured_cluster


@pytest.fixture(scope="session")
def secured(tmp_path_factory):
    """One secured node that all tests of a process share. Give users, topics and paths names of their own."""
    with secured_cluster(tmp_path_factory.mktemp("secured")) as cluster:
        yield cluster
