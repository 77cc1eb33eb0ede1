"""The operations as boto3 sends and parses them, on a secured node."""

import io
from hashlib import sha256

import pytest
import requests
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from loggos.files.s3.router import ROUTES
from loggos.security.grants import Operation, ResourceType
from tests.files.s3.kit import boto_client, example_request, signed_headers
from tests.files.s3.test_bodies import crc32
from tests.files.simulation.play import data
from tests.security.secured import secured_cluster
from tests.waiting import wait_for

pytestmark = pytest.mark.process
LARGE = data(9 << 20)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with secured_cluster(tmp_path_factory.mktemp("s3") / "data") as cluster:
        yield cluster


def key_of(cluster, user, *grants):
    cluster.add_user(user, *[(operation, ResourceType.FILE, path) for operation, path in grants])
    key = cluster.api.call("access-keys/create", user=user)
    return key["access_key_id"], key["secret_access_key"]


@pytest.fixture(scope="module")
def s3(cluster):
    client = boto_client(cluster.nodes[0]["s3"], *key_of(cluster, "owner", (Operation.ALL, "/")), cluster.ca_file)
    client.create_bucket(Bucket="box")
    yield client
    client.close()


def send(cluster, method, target, **options):
    return requests.request(method, cluster.nodes[0]["s3"] + target, verify=cluster.ca_file, timeout=60, **options)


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
    assert [each["Key"] for each in result["Deleted"]] == [*keys, ".."] and "Errors" not in result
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
    assert s3.get_object_tagging(Bucket="box", Key="large")["TagSet"] == []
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


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_urls_and_forms_work_from_any_site_and_under_any_host_name(cluster, s3, version):
    public = "https://files.shop.test"  # only signed, and never connected to
    signer = boto_client(public, *key_of(cluster, version, (Operation.ALL, "/box")), signature_version=version)
    browser = {"Host": "files.shop.test", "Origin": "https://other.test", "Sec-Fetch-Site": "cross-site"}
    fields = signer.generate_presigned_post("box", "up/${filename}")["fields"]
    assert send(cluster, "POST", "/box", data=fields, files={"file": (version, LARGE)}, headers=browser).status_code == 204
    url = signer.generate_presigned_url("get_object", {"Bucket": "box", "Key": f"up/{version}"})
    response = send(cluster, "GET", url.removeprefix(public), headers=browser)
    assert response.content == LARGE and "Access-Control-Allow-Origin" not in response.headers


def signed_chunks(url, key, chunks, has_trailer):
    """The headers of an upload in signed chunks, and the pieces of its body."""
    headers = {"X-Amz-Content-SHA256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" + "-TRAILER" * has_trailer}
    request = AWSRequest("PUT", url, headers | ({"x-amz-trailer": "x-amz-checksum-crc32"} if has_trailer else {}))
    signer = SigV4Auth(Credentials(*key), "s3", "us-east-1")
    signer.add_auth(request)
    chain = [request.headers["Authorization"][-64:]]

    def sign(kind, *contents):
        lines = [f"AWS4-HMAC-SHA256-{kind}", request.context["timestamp"], signer.credential_scope(request), chain[-1]]
        chain.append(signer.signature("\n".join(lines + [sha256(each).hexdigest() for each in contents]), request))
        return chain[-1].encode()

    pieces = [b"%x;chunk-signature=%s\r\n%s\r\n" % (len(each), sign("PAYLOAD", b"", each), each) for each in (*chunks, b"")]
    if has_trailer:
        line = b"x-amz-checksum-crc32:" + crc32(b"".join(chunks)).encode()
        pieces[-1] = b"%s%s\r\nx-amz-trailer-signature:%s\r\n\r\n" % (pieces[-1][:-2], line, sign("TRAILER", line + b"\n"))
    return dict(request.headers), pieces


@pytest.mark.parametrize("has_trailer", [False, True])
def test_signed_chunks_are_stored_only_as_they_were_signed(cluster, s3, has_trailer):
    name = f"chunks{has_trailer}"
    chunks = [LARGE[: 2 << 20], b"last"]
    key = key_of(cluster, name, (Operation.ALL, "/box"))
    headers, (first, second, end) = signed_chunks(f"{cluster.nodes[0]['s3']}/box/{name}", key, chunks, has_trailer)
    body = first + second + end
    for damaged in (first + end, second + first + end, body.replace(b"last", b"lost"), body[:-68] + b"0" * 64 + body[-4:]):
        assert "SignatureDoesNotMatch" in send(cluster, "PUT", f"/box/{name}", data=damaged, headers=headers).text
    assert s3.list_objects_v2(Bucket="box", Prefix=name)["KeyCount"] == 0
    assert send(cluster, "PUT", f"/box/{name}", data=body, headers=headers).status_code == 200
    assert read(s3, name) == b"".join(chunks)


@pytest.mark.parametrize("version", ["s3v4", "s3"])
def test_a_bucket_in_the_host_name_has_signed_urls_forms_and_cors(cluster, s3, version):
    bucket = f"hosted-{version}"
    endpoint = cluster.nodes[0]["s3"].replace("127.0.0.1", "localhost")
    origin = endpoint.replace("//", f"//{bucket}.")
    key = key_of(cluster, bucket, (Operation.ALL, "/"))
    signer = boto_client(endpoint, *key, signature_version=version, s3={"addressing_style": "virtual"})
    headers = {"Host": origin.removeprefix("https://"), "Origin": "https://site.test"}

    def presigned(method, operation, **parameters):
        url = signer.generate_presigned_url(operation, {"Bucket": bucket, **parameters})
        return send(cluster, method, url.removeprefix(origin), headers=headers)

    assert presigned("PUT", "create_bucket").status_code == 200
    by_path = boto_client(cluster.nodes[0]["s3"], *key, cluster.ca_file, signature_version=version)
    rule = {"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    by_path.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    assert by_path.list_objects_v2(Bucket=bucket)["KeyCount"] == 0
    by_path.close()
    fields = signer.generate_presigned_post(bucket, "box/a b")["fields"]
    posted = send(cluster, "POST", "/", headers=headers, data=fields, files={"file": b"text"})
    assert posted.headers["Location"] == f"{origin}/box/a%20b"
    reply = presigned("GET", "get_object", Key="box/a b")
    assert (reply.content, reply.headers["Access-Control-Allow-Origin"]) == (b"text", "*")
    headers["Access-Control-Request-Method"] = "GET"
    assert presigned("HEAD", "head_object", Key="box/a b").headers["Access-Control-Allow-Origin"] == "*"
    headers["Host"] = "box.localhost"
    assert "SignatureDoesNotMatch" in presigned("GET", "get_object", Key="large").text
    s3.delete_object(Bucket=bucket, Key="box/a b")
    s3.delete_bucket(Bucket=bucket)


def test_each_operation_needs_its_right(cluster, s3):
    def admitted(key):
        for name, route in ROUTES.items():
            method, target, headers = example_request(name, "box")
            headers = signed_headers(method, cluster.nodes[0]["s3"] + target, headers, *key)
            if route.name != "PostObject" and send(cluster, method, target, headers=headers).status_code != 403:
                yield route.name

    assert set(admitted(key_of(cluster, "stranger", (Operation.ALL, "/other")))) == {"ListBuckets"}
    reads = {route.name for name, route in ROUTES.items() if name.startswith(("GET", "HEAD"))} - {"ListParts"}
    assert set(admitted(key_of(cluster, "reader", (Operation.READ, "/box")))) == {*reads, "DeleteObjects"}


def test_rights_apply_to_each_key_that_a_request_names(cluster, s3):
    s3.put_object(Bucket="box", Key="secret")
    key = key_of(cluster, "limited", (Operation.ALL, "/box/own"), (Operation.CREATE, "/box/inbox"))
    limited = boto_client(cluster.nodes[0]["s3"], *key, cluster.ca_file)
    limited.put_object(Bucket="box", Key="inbox/k", IfNoneMatch="*")
    with pytest.raises(ClientError, match="AccessDenied"):
        limited.put_object(Bucket="box", Key="inbox/k")
    for source, code in (("box/secret", "AccessDenied"), ("box/own/../secret", "NoSuchKey")):
        with pytest.raises(ClientError, match=code):
            limited.copy_object(Bucket="box", Key="own/k", CopySource=source)
    result = limited.delete_objects(Bucket="box", Delete={"Objects": [{"Key": "own/k"}, {"Key": "secret"}]})
    assert [(each["Key"], each["Code"]) for each in result["Errors"]] == [("secret", "AccessDenied")]
    fields = limited.generate_presigned_post("box", "secret")["fields"]
    assert send(cluster, "POST", "/box", data=fields, files={"file": b"x"}).status_code == 403
    assert read(s3, "secret") == b""


def test_requests_and_errors_are_counted(cluster, s3):
    with pytest.raises(ClientError, match="NoSuchKey"):
        read(s3, "missing")
    url = f"https://{cluster.nodes[0]['console'].rpartition('/')[2]}/metrics"

    def metrics():
        return requests.get(url, auth=(cluster.admin.user, cluster.admin.secret), verify=cluster.ca_file, timeout=60).text

    wait_for(lambda: 'loggos_files_s3_request_errors_total{code="NoSuchKey"}' in metrics(), "the data process's metrics")
    assert 'loggos_files_s3_requests_total{op="GetObject"}' in metrics()
