"""Files that the last release stored become objects, and S3 writes nothing until every node can apply it."""

from contextlib import closing

import pytest
from botocore.exceptions import ClientError

from loggos.node.feature_levels import NEWEST_LEVEL
from tests.chaos.releases import levels, released, run
from tests.chaos.services import add_data_services, file_system, webhdfs_url
from tests.chaos.test_released import start_released
from tests.files.s3.kit import boto_client
from tests.files.webhdfs.http_client import SUPERUSER
from tests.interop.cluster import ProcessCluster
from tests.operations.members.test_mixed_releases import responding_stores
from tests.skip_ledger import has_released_commit
from tests.waiting import wait_for


def has_all_stores(cluster):
    try:
        return responding_stores(cluster[1]) == [1, 2, 3]
    except OSError:
        return False


def upgrade(cluster, node):
    run(cluster, node, None, [])
    wait_for(lambda: has_all_stores(cluster))


@pytest.mark.full
@pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history")
def test_released_files_are_objects_and_writes_wait_for_the_upgrade(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster")
    add_data_services(cluster)
    s3 = boto_client(webhdfs_url(cluster[1]).removesuffix("/webhdfs/v1"), SUPERUSER)
    try:
        start_released(cluster, released(tmp_path / "released", "0ca8ef90"), *cluster.nodes)
        wait_for(lambda: has_all_stores(cluster))
        file_system(cluster[2]).pipe_file("/old/d/k", b"released")
        upgrade(cluster, 1)
        with pytest.raises(ClientError, match="level 6"):
            s3.put_object(Bucket="old", Key="early")
        upgrade(cluster, 2)
        upgrade(cluster, 3)
        wait_for(lambda: levels(cluster) == {NEWEST_LEVEL})
        [listed] = s3.list_objects_v2(Bucket="old")["Contents"]
        s3.copy_object(Bucket="old", Key="copy", CopySource="old/d/k")
        s3.put_object(Bucket="old", Key="d/k", Body=b"replaced", IfMatch=listed["ETag"])
        assert [s3.get_object(Bucket="old", Key=key)["Body"].read() for key in ("copy", "d/k")] == [b"released", b"replaced"]
    finally:
        s3.close()
        for node in cluster.nodes.values():
            node.end()


@pytest.mark.full
@pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history")
def test_reserved_names_wait_for_the_upgrade(tmp_path):
    cluster = ProcessCluster(tmp_path / "cluster")
    add_data_services(cluster)
    refusals = {"a/b": "KeyConflict", "d": "KeyConflict", "/a": "level 7", "c/": "level 7"}

    def call(node, operation, **arguments):
        endpoint = webhdfs_url(cluster[node]).removesuffix("/webhdfs/v1")
        with closing(boto_client(endpoint, SUPERUSER)) as s3:
            return getattr(s3, operation)(Bucket="box", **arguments)

    def listings():
        return [[each["Key"] for each in call(node, "list_objects")["Contents"]] for node in cluster.nodes]

    try:
        start_released(cluster, released(tmp_path / "released", "ea337513"), *cluster.nodes)
        wait_for(lambda: has_all_stores(cluster) and levels(cluster) == {6})
        upgrade(cluster, 1)
        call(2, "create_bucket")
        for key in ("a", "d/k"):
            call(2, "put_object", Key=key, Body=b"x")
        for key, refusal in refusals.items():
            with pytest.raises(ClientError, match=refusal):
                call(1, "put_object", Key=key, Body=b"x")
        for key in ("/a", "d//k", "d/../a"):
            call(1, "delete_object", Key=key)
        assert listings() == [["a", "d/k"]] * 3
        upgrade(cluster, 2)
        upgrade(cluster, 3)
        wait_for(lambda: levels(cluster) == {NEWEST_LEVEL})
        assert listings() == [["a", "d/k"]] * 3
        for key in refusals:
            call(1, "put_object", Key=key, Body=b"x")
        assert listings() == [sorted(["a", "d/k", *refusals])] * 3
    finally:
        for node in cluster.nodes.values():
            node.end()
