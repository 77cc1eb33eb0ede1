"""Requests that are invalid or at a limit. Each has one flaw at most, because S3 does not say which of two errors comes first."""

from functools import partial

from tests.interop.minio.inputs import (
    ALGORITHMS,
    OTHER_ETAG,
    checksum_header,
    document,
    lifecycle,
    policy,
    rule,
    statement,
    tagging,
    xml,
)
from tests.interop.minio.messages import Request

KEY = "ten-bytes"  # exists when each request is sent


def requests(bucket, upload):
    """`upload` is an unfinished upload of KEY."""
    return [*of_buckets(bucket), *of_writes(bucket), *of_reads(bucket), *of_uploads(bucket, upload), *of_settings(bucket)]


def of_buckets(bucket):
    for name in ("ab", "Upper", "under_score", "-dash", "two..dots", "127.0.0.1", "x" * 64, bucket):
        yield Request("CreateBucket", "PUT", name)
    yield Request("DeleteBucket", "DELETE", bucket)
    for method in ("HEAD", "DELETE"):
        yield Request(f"{method.title()}Bucket", method, "missing")
    for method in ("GET", "HEAD", "PUT", "DELETE"):
        yield Request(f"{method.title()}Object", method, "missing", KEY)
    for question in ("location", "policy", "lifecycle", "acl", "versioning", "uploads", "list-type"):
        yield Request("GetBucket", "GET", "missing", query={question: 2 if question == "list-type" else ""})
    for query in ({"max-keys": -1}, {"max-keys": "x"}, {"max-keys": 0}, {"encoding-type": "x"}, {"prefix": "a//"}):
        yield Request("ListObjects", "GET", bucket, query=query)
    yield Request("ListObjectsV2", "GET", bucket, query={"list-type": 2, "continuation-token": "!"})
    for text in ("<Delete>", xml("Delete"), xml("Delete", *[xml("Object", Key=number) for number in range(1001)])):
        yield Request("DeleteObjects", "POST", bucket, query={"delete": ""}, **document(text))


def of_writes(bucket):
    put = partial(Request, "PutObject", "PUT", bucket, body=b"other")
    for algorithm in ("MD5", *ALGORITHMS):
        yield put(KEY, headers=checksum_header(algorithm, b"damaged"))
    for name in ("content-md5", "x-amz-checksum-crc32", "x-amz-storage-class", "x-amz-acl"):
        yield put(KEY, headers={name: "invalid"})
    yield put(KEY, headers=checksum_header("CRC32", b"other") | checksum_header("SHA1", b"other"))
    yield put(KEY, headers={"x-amz-meta-large": "x" * 2100})
    yield put(KEY, headers={"x-amz-tagging": "a=1&a=2"})
    yield put(KEY, headers={"x-amz-server-side-encryption": "AES256"})
    yield put("long/" * 205 + "x")
    for signing in ("unsigned", "wrong-secret", "unknown-key", "expired-url"):
        yield put(KEY, signing=signing)
        yield Request("GetObject", "GET", bucket, KEY, signing=signing)
    copy = partial(Request, "CopyObject", "PUT", bucket, KEY)
    for source in (bucket, f"missing/{KEY}", f"{bucket}/missing", f"{bucket}/{KEY}"):
        yield copy(headers={"x-amz-copy-source": source})
    yield copy(headers={"x-amz-copy-source": f"{bucket}/{KEY}", "x-amz-metadata-directive": "invalid"})
    yield Request("DeleteObject", "DELETE", bucket, KEY, headers={"if-match": OTHER_ETAG})


def of_reads(bucket):
    get = partial(Request, "GetObject", "GET", bucket)
    for text in ("bytes=5-2", "bytes=-0", "bytes=0-1,4-5", "bytes=x", "lines=1-2"):
        yield get(KEY, headers={"range": text})
    yield get(KEY, headers={"if-modified-since": "invalid"})
    yield get(KEY, {"partNumber": 1}, {"range": "bytes=0-1"})
    for query in ({"partNumber": 0}, {"partNumber": 2}, {"partNumber": "x"}, {"versionId": "null"}, {"versionId": "x"}, {"v": 2}):
        yield get(KEY, query)
    for key in (f"{KEY}/", f"{KEY}/below", "a//b", "a/../z", "x" * 256, "tab\t", ".snapshot/x"):
        yield get(key)
        yield Request("DeleteObject", "DELETE", bucket, key)
    yield Request("GetObjectAttributes", "GET", bucket, KEY, {"attributes": ""}, {"x-amz-object-attributes": "invalid"})


def of_uploads(bucket, upload):
    for number in (0, 10_000, 10_001, "x"):
        yield Request("UploadPart", "PUT", bucket, KEY, {"uploadId": upload, "partNumber": number}, body=b"part")
    for text in ("bytes=5-2", "bytes=0-10", "bytes=20-30", "bytes=2-", "2-5"):
        headers = {"x-amz-copy-source": f"{bucket}/{KEY}", "x-amz-copy-source-range": text}
        yield Request("UploadPartCopy", "PUT", bucket, KEY, {"uploadId": upload, "partNumber": 1}, headers)
    complete = partial(Request, "CompleteMultipartUpload", "POST", bucket)
    unknown_part = xml("CompleteMultipartUpload", xml("Part", PartNumber=1, ETag=OTHER_ETAG))
    for text in ("<Complete", xml("CompleteMultipartUpload"), unknown_part):
        yield complete(KEY, {"uploadId": upload}, body=text.encode())
    for key, query in ((KEY, {"uploadId": "unknown"}), ("other-key", {"uploadId": upload})):
        yield complete(key, query, body=unknown_part.encode())
        yield Request("UploadPart", "PUT", bucket, key, {**query, "partNumber": 1}, body=b"part")
        yield Request("ListParts", "GET", bucket, key, query)
        yield Request("AbortMultipartUpload", "DELETE", bucket, key, query)
    yield Request("ListParts", "GET", bucket, KEY, {"uploadId": upload, "max-parts": -1})


def of_settings(bucket):
    for tags in ([("a", 1), ("a", 2)], [("", 1)], [("k" * 129, 1)], [("a", "v" * 257)], [(key, 1) for key in range(11)]):
        yield Request("PutObjectTagging", "PUT", bucket, KEY, {"tagging": ""}, **tagging(tags))
    yield Request("PutObjectTagging", "PUT", bucket, KEY, {"tagging": ""}, **document("<Tagging>"))
    expiry = xml("Expiration", Days=30)
    wrong_rules = [rule(), rule(expiry, status="On"), rule(expiry, name="x" * 256), rule(xml("Expiration", Days=0))]
    for rules in ("", "<Rule>", rule(expiry) + rule(expiry, prefix="b"), *wrong_rules):
        yield Request("PutBucketLifecycle", "PUT", bucket, query={"lifecycle": ""}, **lifecycle(rules))
    for content in (
        document("{"),
        policy(statement("s3:GetObject", "other-bucket/*")),
        policy(statement("s3:GetObject", f"{bucket}/*", Effect="Perhaps")),
        policy(statement("s3:PutObject", f"{bucket}/*")),
    ):
        yield Request("PutBucketPolicy", "PUT", bucket, query={"policy": ""}, **content)
    for acl in ("private", "public-read-write"):
        yield Request("PutBucketAcl", "PUT", bucket, "", {"acl": ""}, {"x-amz-acl": acl})
    for acl in ("private", "public-read", "public-read-write"):
        yield Request("PutObjectAcl", "PUT", bucket, KEY, {"acl": ""}, {"x-amz-acl": acl})
