"""A job reads every object of its input, whatever the key, or fails and names the object."""

import uuid

import pytest

import loggos
from tests.files.s3.kit import boto_client
from tests.jobs.kit import apart, text, words

pytestmark = pytest.mark.process

KEYS = ["/lead.txt", "a//b.txt", "a///c.txt", "d.txt", "d.txt/e.txt", "[x]*?#%20 +.txt", "\u00e9.txt", "e\u0301.txt"]


@pytest.fixture
def bucket(s3_endpoint_url, tmp_path):
    s3 = boto_client(s3_endpoint_url, "alice")
    name = f"b{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=name)
    for number, key in enumerate(KEYS):
        s3.put_object(Bucket=name, Key=key, Body=f"w{number}\n".encode())
    for key, content in {"a/": b"", "a//_SUCCESS": b"hidden\n", "/.crc": b"hidden\n"}.items():
        s3.put_object(Bucket=name, Key=key, Body=content)
    with apart(tmp_path):
        yield name


def keys_read(url):
    output = uuid.uuid4().hex
    words.run(url, output, engine="inline")
    return {KEYS[int(line.split()[0][1:])] for line in text(output).splitlines()}


def test_a_job_reads_the_same_objects_through_s3_and_loggos(bucket, files_cluster):
    for top in (f"s3://{bucket}", f"loggos://{files_cluster.hosts}/{bucket}"):
        assert keys_read(top) == keys_read(f"{top}/**/*.txt") == set(KEYS)
        assert keys_read(f"{top}/a") == {"a//b.txt", "a///c.txt"}
        assert keys_read(f"{top}/d*.txt") == {"d.txt", "d.txt/e.txt"}
        assert keys_read(f"{top}/d.txt/*") == {"d.txt/e.txt"}
    assert keys_read(f"s3://{bucket}/d.txt") == {"d.txt", "d.txt/e.txt"}


def test_a_job_names_an_object_that_s3fs_cannot_open(bucket, files_cluster, s3_endpoint_url):
    s3 = boto_client(s3_endpoint_url, "alice")
    for key in ("odd/", "odd/a?versionId=1"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"w0\n")
        with pytest.raises(loggos.JobError, match="rename the object") as failure:
            keys_read(f"s3://{bucket}/odd")
        assert f"{bucket}/{key}" in str(failure.value)
        assert keys_read(f"loggos://{files_cluster.hosts}/{bucket}/odd") == {KEYS[0]}
        s3.delete_object(Bucket=bucket, Key=key)
