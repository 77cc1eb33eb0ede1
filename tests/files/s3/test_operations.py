"""The operations as boto3 sends and parses them, on a real node."""

import io

import pytest
import requests
from botocore.exceptions import ClientError

from loggos.base.users import process_user
from loggos.testing import start_cluster
from tests.files.s3.kit import boto_client
from tests.files.s3.test_bodies import crc32
from tests.files.simulation.play import data

pytestmark = pytest.mark.process
LARGE = data(9 << 20)


@pytest.fixture(scope="module")
def s3():
    with start_cluster(files=True) as cluster:
        client = boto_client(cluster.s3[0], process_user())
        client.create_bucket(Bucket="box")
        yield client
        client.close()


def read(s3, key, **options):
    return s3.get_object(Bucket="box", Key=key, **options)["Body"].read()


def test_every_listing_pages_through_awkward_keys(s3):
    keys = sorted(["a b", "a+b", "a%2F", "a/<&>", "a.txt", "é", "z/"])
    s3.create_bucket(Bucket="listed")
    for key in keys:
        s3.put_object(Bucket="listed", Key=key)
    for name, field in (("list_objects", "Contents"), ("list_objects_v2", "Contents"), ("list_object_versions", "Versions")):
        pages = s3.get_paginator(name).paginate(Bucket="listed", PaginationConfig={"PageSize": 1})
        assert [each["Key"] for page in pages for each in page[field]] == keys
    result = s3.delete_objects(Bucket="listed", Delete={"Objects": [{"Key": key} for key in (*keys, "..")]})
    assert [each["Key"] for each in result["Deleted"]] == keys and result["Errors"][0]["Code"] == "InvalidArgument"
    s3.delete_bucket(Bucket="listed")
    assert [each["Name"] for each in s3.list_buckets()["Buckets"]] == ["box"]


def test_managed_transfers_and_copies(s3):
    s3.upload_fileobj(io.BytesIO(LARGE), "box", "large", {"Metadata": {"a": "b"}})
    s3.copy_object(Bucket="box", Key="copy", CopySource="box/large")
    s3.copy({"Bucket": "box", "Key": "copy"}, "box", "in parts")
    s3.download_fileobj("box", "in parts", downloaded := io.BytesIO())
    assert downloaded.getvalue() == LARGE and read(s3, "large", PartNumber=2) == LARGE[8 << 20 :]
    head = s3.head_object(Bucket="box", Key="copy", ChecksumMode="ENABLED")
    assert (head["Metadata"], head["ChecksumType"]) == ({"a": "b"}, "COMPOSITE")
    attributes = s3.get_object_attributes(Bucket="box", Key="large", ObjectAttributes=["ObjectParts"])
    assert [part["Size"] for part in attributes["ObjectParts"]["Parts"]] == [8 << 20, 1 << 20]
    with pytest.raises(ClientError, match="PreconditionFailed"):
        s3.copy_object(Bucket="box", Key="copy", CopySource="box/large", CopySourceIfNoneMatch=head["ETag"])


def test_the_checksums_of_uploaded_and_copied_parts_combine(s3):
    s3.put_object(Bucket="box", Key="source", Body=b"0123")
    upload = {"Bucket": "box", "Key": "joined"}
    upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm="CRC32", ChecksumType="FULL_OBJECT")["UploadId"]
    s3.upload_part(**upload, PartNumber=1, Body=LARGE)
    s3.upload_part_copy(**upload, PartNumber=7, CopySource="box/source", CopySourceRange="bytes=1-2")
    assert [each["UploadId"] for each in s3.list_multipart_uploads(Bucket="box")["Uploads"]] == [upload["UploadId"]]
    parts = [{name: part[name] for name in ("PartNumber", "ETag", "ChecksumCRC32")} for part in s3.list_parts(**upload)["Parts"]]
    with pytest.raises(ClientError, match="BadDigest"):
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, ChecksumCRC32=crc32(LARGE))
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts}, ChecksumCRC32=crc32(LARGE + b"12"))
    assert read(s3, "joined") == LARGE + b"12"


def test_presigned_urls_and_forms(s3):
    form = s3.generate_presigned_post("box", "up/${filename}")
    assert requests.post(form["url"], form["fields"], files={"file": ("a.txt", LARGE)}, timeout=60).status_code == 204
    url = s3.generate_presigned_url("get_object", {"Bucket": "box", "Key": "up/a.txt"})
    assert requests.get(url, timeout=60).content == LARGE
