"""The fixtures for files."""

from urllib.request import urlopen

import pytest


@pytest.mark.process
def test_both_fixtures_are_one_file_system(files_cluster, webhdfs_url):
    with files_cluster.connect() as cluster:
        cluster.fs.pipe("/greeting", b"hello")
    with urlopen(f"{webhdfs_url}/webhdfs/v1/greeting?op=OPEN") as reply:
        assert reply.read() == b"hello"
