import pytest

from tests.security.secured import secured_cluster


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    """One secured node that the tests of a module share. Give users, topics and paths names of their own."""
    with secured_cluster(tmp_path_factory.mktemp("secured")) as cluster:
        yield cluster
