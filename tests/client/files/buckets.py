"""Runs `loggos fs mirror` against an S3 endpoint, and reads buckets with boto3, which shares no code with the mirror."""

import io
import os
import uuid
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from typing import NamedTuple

from loggos.cli.fs.main import main
from tests.files.s3.kit import boto_client

KEPT = ("content-", "cache-control", "expires", "x-amz-meta-", "x-amz-website-")


class Stored(NamedTuple):
    content: bytes
    headers: dict
    tags: dict


@contextmanager
def s3_store(endpoint, key="alice", secret="secret"):
    """Lead s3:// URLs to an endpoint, and yield a boto3 client of it."""
    before = dict(os.environ)
    os.environ.update(AWS_ENDPOINT_URL=endpoint, AWS_ENDPOINT_URL_S3=endpoint, AWS_DEFAULT_REGION="us-east-1")
    os.environ.update(AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret)
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull)
    try:
        yield boto_client(endpoint, key, secret)
    finally:
        os.environ.clear()
        os.environ.update(before)


def new_name():
    return f"b{uuid.uuid4().hex}"


def new_bucket(s3, objects):
    """Create a bucket with objects, each given as its content or as arguments of PutObject, and return its name."""
    name = new_name()
    s3.create_bucket(Bucket=name)
    for key, given in objects.items():
        s3.put_object(Bucket=name, Key=key, **({"Body": given} if isinstance(given, bytes) else given))
    return name


def objects_in(s3, bucket, prefix=""):
    """Return each listed object below a prefix, by relative key."""
    found = {}
    for page in s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, Prefix=prefix):
        for key in [each["Key"] for each in page.get("Contents", [])]:
            reply = s3.get_object(Bucket=bucket, Key=key)
            headers = {name: value for name, value in reply["ResponseMetadata"]["HTTPHeaders"].items() if name.startswith(KEPT)}
            headers.pop("content-security-policy", None)
            tags = s3.get_object_tagging(Bucket=bucket, Key=key)["TagSet"] if reply.get("TagCount") else []
            found[key.removeprefix(prefix)] = Stored(reply["Body"].read(), headers, {tag["Key"]: tag["Value"] for tag in tags})
    return found


def files_in(top):
    """Return the content of each file of a local tree, and None for each directory, by relative path."""
    return {str(path.relative_to(top)): None if path.is_dir() else path.read_bytes() for path in top.rglob("*")}


def mirror(*words, code=0):
    """Run the command, and return what it prints. With `code=None`, any exit code is accepted, and returned too."""
    with redirect_stdout(io.StringIO()) as output, redirect_stderr(output):
        found = main(["mirror", *map(str, words)])
    if code is None:
        return found, output.getvalue()
    assert found == code, output.getvalue()
    return output.getvalue()
