"""Who may make something public on a secured cluster."""

import pytest
from botocore.exceptions import ClientError

from loggos.security.grants import Operation
from tests.files.s3.kit import boto_client
from tests.files.s3.test_operations import key_of, send
from tests.files.s3.test_public_reads import policy, statement
from tests.security.secured import secured_cluster

pytestmark = pytest.mark.process


def test_only_a_user_who_may_publish_and_read_makes_objects_public(tmp_path):
    with secured_cluster(tmp_path / "data") as cluster:

        def client(user, *grants):
            return boto_client(cluster.nodes[0]["s3"], *key_of(cluster, user, *grants), cluster.ca_file)

        owner = client("owner", (Operation.ALL, "/"))
        publisher = client("publisher", (Operation.PUBLISH, "/box"), (Operation.READ, "/box/pub"))
        stranger = client("stranger")
        secret = {"Bucket": "box", "Key": "secret"}
        owner.create_bucket(Bucket="box")
        owner.put_object(**secret)
        for attempt in (
            lambda: owner.put_bucket_policy(Bucket="box", Policy=policy(statement()).decode()),
            lambda: owner.put_bucket_acl(Bucket="box", ACL="public-read"),
            lambda: owner.create_bucket(Bucket="listed", ACL="public-read"),
            lambda: owner.put_object(**secret, ACL="public-read"),
            lambda: owner.put_object_acl(**secret, ACL="public-read"),
            lambda: owner.create_multipart_upload(**secret, ACL="public-read"),
            lambda: owner.copy_object(Bucket="box", Key="copy", CopySource=secret, ACL="public-read"),
        ):
            with pytest.raises(ClientError, match="needs the right PUBLISH"):
                attempt()
        for pattern in ("*", "pub*", "secret"):
            with pytest.raises(ClientError, match="needs the right READ"):
                publisher.put_bucket_policy(Bucket="box", Policy=policy(statement(pattern)).decode())

        publisher.put_bucket_policy(Bucket="box", Policy=policy(statement()).decode())
        owner.put_object(Bucket="box", Key="pub/a", Body=b"open", ACL="public-read")  # It is public anyway.
        assert send(cluster, "GET", "/box/pub/a").content == b"open"
        assert stranger.get_object(Bucket="box", Key="pub/a")["Body"].read() == b"open"
        with pytest.raises(ClientError, match="needs the right READ"):
            stranger.get_object(**secret)
        publisher.delete_bucket_policy(Bucket="box")
        assert send(cluster, "GET", "/box/pub/a").status_code == 403
