"""A user without the right to publish cannot borrow it from a public prefix, another user's upload or a presigned request."""

from contextlib import closing

import pytest
import requests
from botocore.exceptions import ClientError

from loggos.security.grants import Operation, ResourceType
from tests.files.s3.kit import boto_client
from tests.files.s3.test_operations import key_of, send
from tests.files.s3.test_public_reads import policy, statement

pytestmark = pytest.mark.process
BUCKET = {"Bucket": "lent"}
PUBLISHER = (Operation.ALL, "/lent"), (Operation.PUBLISH, "/lent")


def client(cluster, user, *grants, **config):
    return closing(boto_client(cluster.nodes[0]["s3"], *key_of(cluster, user, *grants), cluster.ca_file, **config))


@pytest.fixture(scope="module")
def lender(secured):
    with client(secured, "lender", *PUBLISHER) as s3:
        s3.create_bucket(**BUCKET)
        s3.put_bucket_policy(**BUCKET, Policy=policy(statement(Resource="arn:aws:s3:::lent/site/pub/*")).decode())
        yield s3
        s3.delete_bucket_policy(**BUCKET)  # Other tests share the cluster.
        s3.put_bucket_ownership_controls(**BUCKET, OwnershipControls={"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]})


def test_a_user_cannot_move_what_it_may_not_read_into_a_public_prefix(secured, lender):
    rights = [(each, ResourceType.FILE, "/lent") for each in (Operation.CREATE, Operation.WRITE, Operation.DELETE)]
    mover = secured.add_user("blind-mover", *rights)

    def send_request(method, path, op, **parameters):
        return send(secured, method, f"/webhdfs/v1/lent/{path}", params={"op": op, **parameters}, auth=(mover.user, mover.secret))

    def rename(source, target):
        return send_request("PUT", source, "RENAME", destination=f"/lent/{target}")

    lender.put_object(**BUCKET, Key="hidden/pub/secret", Body=b"classified")
    assert "the right READ" in rename("hidden", "site").text
    assert send_request("PUT", "site/pub/own", "CREATE", data="true").ok
    for target in ("site/pub", "site/pub/a", "site/pub/.loggos-object"):
        assert "the right READ" in rename("hidden/pub/secret", target).text
    assert "the right READ" in send_request("POST", "site/pub/own", "CONCAT", sources="/lent/hidden/pub/secret").text
    assert rename("site/pub/own", "site/pub/b").json() == rename("hidden/pub/secret", "site/public").json() == {"boolean": True}


def test_only_a_publisher_continues_a_public_multipart_upload(secured, lender):
    upload = {**BUCKET, "Key": "parts"}
    upload["UploadId"] = lender.create_multipart_upload(**upload, ACL="public-read")["UploadId"]
    parts = {"Parts": [{"PartNumber": 1, "ETag": lender.upload_part(**upload, PartNumber=1, Body=b"open")["ETag"]}]}
    lender.put_object(**BUCKET, Key="source", Body=b"classified")
    with client(secured, "borrower", (Operation.ALL, "/lent")) as s3:
        for attempt in (
            lambda: s3.upload_part_copy(**upload, PartNumber=2, CopySource="lent/source"),
            lambda: s3.upload_part(**upload, PartNumber=2),
            lambda: s3.complete_multipart_upload(**upload, MultipartUpload=parts),
        ):
            with pytest.raises(ClientError, match="needs the right PUBLISH"):
                attempt()
    for _ in range(2):
        lender.complete_multipart_upload(**upload, MultipartUpload=parts)
    assert send(secured, "GET", "/lent/parts").content == b"open"


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_nothing_that_is_added_to_a_presigned_request_publishes(secured, lender, version):
    def status(method, url, **options):
        return requests.request(method, url, verify=secured.ca_file, timeout=60, **options).status_code

    with client(secured, f"signer-{version}", *PUBLISHER, signature_version=version) as s3:
        upload = s3.generate_presigned_url("put_object", {**BUCKET, "Key": version})
        form = s3.generate_presigned_post("lent", version)
        creation = s3.generate_presigned_url("create_bucket", BUCKET)
    assert status("PUT", upload) == status("PUT", creation) == 200
    for url in (upload, creation):
        assert status("PUT", url, headers={"x-amz-acl": "public-read"}) == 403
        for added in ("x-amz-acl=public-read", "X-Amz-Acl=public-read", "acl"):
            assert status("PUT", f"{url}&{added}") == 403
    for field in ("acl", "X-Amz-Acl"):
        assert status("POST", form["url"], data={**form["fields"], field: "public-read"}, files={"file": b""}) == 403
    assert status("POST", f"{form['url']}?x-amz-acl=public-read", data=form["fields"], files={"file": b""}) == 501
    enabling = "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
    assert status("PUT", f"{creation}&ownershipControls", data=enabling) == 403
