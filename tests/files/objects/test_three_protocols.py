"""A model test: random changes through S3, WebHDFS and `loggos://`, after each of which all three must agree with a dict."""

import random
from urllib.parse import quote

import pytest

from loggos.client.files.filesystem import LoggosFileSystem
from loggos.testing import start_cluster
from tests.files.s3.kit import boto_client
from tests.files.webhdfs.http_client import SUPERUSER, request
from tests.scale import SCALE

KEYS = ["a/b", "a/c/d", "a/c.txt", "a.txt", "é/12:30", "z z+"]


class Model:
    """`contents` and `etags` are by key. `versions` has the content that each ETag has stood for."""

    def __init__(self, cluster, seed):
        self.draws = random.Random(seed)
        self.bucket = f"model-{seed}"
        self.server = cluster.webhdfs[0]
        self.client = boto_client(self.server, SUPERUSER)
        self.fs = LoggosFileSystem(cluster.hosts)
        self.contents = {}
        self.etags = {}
        self.versions = {}
        self.client.create_bucket(Bucket=self.bucket)

    def s3(self, operation, key, **arguments):
        return getattr(self.client, operation)(Bucket=self.bucket, Key=key, **arguments)

    def path(self, key):
        return f"/{self.bucket}/{key}"

    def webhdfs(self, method, key, op, body=b""):
        url = f"{self.server}/webhdfs/v1{quote(self.path(key))}?op={op}&user.name={SUPERUSER}"
        status, reply, _ = request(method, url, body, True)
        assert status < 300, reply
        return reply

    def write(self, key, content):
        condition = {"IfMatch": self.etags[key]} if key in self.contents else {"IfNoneMatch": "*"}
        match self.draws.randrange(4):
            case 0:
                self.s3("put_object", key, Body=content, **condition)
            case 1:
                upload = self.s3("create_multipart_upload", key)["UploadId"]
                etag = self.s3("upload_part", key, UploadId=upload, PartNumber=1, Body=content)["ETag"]
                self.check()
                parts = {"Parts": [{"PartNumber": 1, "ETag": etag}]}
                self.s3("complete_multipart_upload", key, UploadId=upload, MultipartUpload=parts, **condition)
            case 2:
                self.webhdfs("PUT", key, "CREATE&overwrite=true", content)
            case 3:
                with self.fs.open(self.path(key), "wb") as file:
                    file.write(content)
        self.contents[key] = content

    def step(self):
        key, other = self.draws.sample(KEYS, 2)
        content = f"<{self.draws.random()}>".encode()
        match self.draws.randrange(9) if key in self.contents else None:
            case 0:
                self.webhdfs("POST", key, "APPEND", content)
                self.contents[key] += content
            case 1:
                self.contents[key] = self.contents[key][:-3]
                self.webhdfs("POST", key, f"TRUNCATE&newlength={len(self.contents[key])}")
            case 2:
                self.s3("copy_object", other, CopySource={"Bucket": self.bucket, "Key": key})
                self.contents[other] = self.contents[key]
            case 3:
                self.fs.makedirs(self.path(other).rpartition("/")[0], exist_ok=True)
                self.fs.mv(self.path(key), self.path(other))
                self.contents[other] = self.contents.pop(key)
                assert self.s3("head_object", other)["ETag"] == self.etags[key]
            case 4:
                self.s3("delete_object", key, IfMatch=self.etags[key])
                del self.contents[key]
            case 5:
                self.fs.rm(self.path(key))
                del self.contents[key]
            case _:
                self.write(key, content)
        self.check(key, other)

    def check(self, *changed):
        listed = self.client.list_objects_v2(Bucket=self.bucket).get("Contents", [])
        assert [each["Key"] for each in listed] == sorted(self.contents)
        self.etags = {each["Key"]: each["ETag"] for each in listed}
        for key, content in self.contents.items():
            assert self.versions.setdefault(self.etags[key], content) == content
            if key in changed:  # boto3 also verifies the stored checksum
                assert self.s3("get_object", key, IfMatch=self.etags[key])["Body"].read() == content
                assert self.fs.cat_file(self.path(key)) == self.webhdfs("GET", key, "OPEN").encode() == content


@pytest.mark.process
def test_all_protocols_see_the_same_files():
    with start_cluster(1, files=True) as cluster:
        for seed in range(2 * SCALE):
            model = Model(cluster, seed)
            for _ in range(70):
                model.step()
            model.fs.pipe_file(model.path("native/logo.PNG"), b"")
            model.s3("copy_object", "copy", CopySource=model.path("native/logo.PNG"))
            model.s3("put_object", "untyped.png")
            types = {key: model.s3("head_object", key)["ContentType"] for key in ("native/logo.PNG", "copy", "untyped.png")}
            assert list(types.values()) == ["image/png", "image/png", "application/octet-stream"]
            for key in (*model.contents, *types):
                model.s3("delete_object", key)
            model.client.delete_bucket(Bucket=model.bucket)
            model.client.close()
