"""Files that the last release stored become objects, and S3 writes nothing until every node can apply it."""

import pytest
from botocore.exceptions import ClientError

from loggos.node.feature_levels import NEWEST_LEVEL
from tests.chaos.releases import levels, released, run
from tests.chaos.services import add_data_services, file_system, webhdfs_url
from tests.chaos.test_released import start_released
from tests.files.s3.kit import boto_client
from tests.files.webhdfs.asking import SUPERUSER
from tests.interop.cluster import Cluster
from tests.members.test_mixed_releases import responding_stores
from tests.skip_ledger import has_released_commit
from tests.waiting import wait_for


@pytest.mark.full
@pytest.mark.skipif(not has_released_commit(), reason="the last release is not in this checkout's history")
def test_released_files_are_objects_and_writes_wait_for_the_upgrade(tmp_path):
    cluster = Cluster(tmp_path / "cluster")
    add_data_services(cluster)
    s3 = boto_client(webhdfs_url(cluster[1]).removesuffix("/webhdfs/v1"), SUPERUSER)

    def has_all_stores():
        try:
            return responding_stores(cluster[1]) == [1, 2, 3]
        except OSError:
            return False

    def upgrade(node):
        run(cluster, node, None, [])
        wait_for(has_all_stores)

    try:
        start_released(cluster, released(tmp_path / "released", "0ca8ef90"), *cluster.nodes)
        wait_for(has_all_stores)
        file_system(cluster[2]).pipe_file("/old/d/k", b"released")
        upgrade(1)
        with pytest.raises(ClientError, match="level 6"):
            s3.put_object(Bucket="old", Key="early")
        upgrade(2)
        upgrade(3)
        wait_for(lambda: levels(cluster) == {NEWEST_LEVEL})
        [listed] = s3.list_objects_v2(Bucket="old")["Contents"]
        s3.copy_object(Bucket="old", Key="copy", CopySource="old/d/k")
        s3.put_object(Bucket="old", Key="d/k", Body=b"replaced", IfMatch=listed["ETag"])
        assert [s3.get_object(Bucket="old", Key=key)["Body"].read() for key in ("copy", "d/k")] == [b"released", b"replaced"]
    finally:
        s3.close()
        for node in cluster.nodes.values():
            node.end()
