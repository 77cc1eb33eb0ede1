"""The keys, headers and documents from which requests are drawn."""

import base64
import hashlib
import json
import zlib
from xml.sax.saxutils import escape

import anycrc

# No key is the folder of another. They include the neighbours of "/" in byte order, and what URLs and XML escape.
KEYS = (
    "a.txt", "a-b", "a/b", "a/b.c", "a/c/d", "a/c/e-f", "a0", "A", "z", "é", "a/é/日本語", "a/😀", "pub/x.png", "pub/in/y",
    "public", "sp ace", " edge ", "a+b", "100%", "a%2Fb", "q?x=1&y#z", "<tag>'\"", "12:30;=@,$", "~!*()", "b\\s", ".dot", "a/..b",
)  # fmt: skip
PREFIXES = ("", "a", "a/", "a/c", "a/c/", "a/b", "a/b/", "a/é", "pub", "pub/", "sp ", "a+", "a%", "none/")
DELIMITERS = ("/", "/", "/", "", "-", ".", "c/", " ", "é")
SIZES = (0, 1, 10, 10, 1000, 70_000)
PART_BYTES_MIN = 5 << 20
PAST = "Sat, 01 Jan 2000 00:00:00 GMT"
FUTURE = "Fri, 01 Jan 2100 00:00:00 GMT"
OTHER_ETAG = f'"{"0" * 32}"'
RANGES = ("0-0", "0-", "2-5", "9-", "10-", "-1", "-2000", "5-99999", "65530-65540", "99999999-", "5242870-5242890")
STORED_HEADERS = {
    "content-type": ("text/plain", "text/html; charset=utf-8", "image/png"),
    "cache-control": ("max-age=60, public", "no-store"),
    "content-disposition": ('attachment; filename="a b.txt"',),
    "content-encoding": ("gzip",),
    "content-language": ("de, en",),
    "expires": (FUTURE,),
    "x-amz-meta-colour": ("red", "two  spaces", "a=b,%20"),
    "X-Amz-Meta-Mixed_Case": ("Value",),
    "x-amz-tagging": ("kind=x", "b=1&a=two%20words", "empty="),
    "x-amz-acl": ("private",),
    "x-amz-storage-class": ("STANDARD",),
}
TAGS = (("kind", "x"), ("Kind", "two words"), ("empty", ""), ("a/b:c", "+-=._@"))
ALGORITHMS = ("CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256")
BUCKET_QUESTIONS = (
    "location", "versioning", "acl", "cors", "policy", "policyStatus", "lifecycle", "tagging", "encryption", "object-lock",
    "replication", "website", "logging", "notification", "accelerate", "requestPayment",
)  # fmt: skip


def digest(algorithm, body):
    if algorithm == "CRC32":
        value = zlib.crc32(body).to_bytes(4)
    elif algorithm == "CRC32C":
        value = anycrc.Model("CRC32-ISCSI").calc(body).to_bytes(4)
    elif algorithm == "CRC64NVME":
        value = anycrc.Model("CRC64-NVME").calc(body).to_bytes(8)
    else:
        value = hashlib.new(algorithm, body).digest()
    return base64.b64encode(value).decode()


def checksum_header(algorithm, body):
    name = "content-md5" if algorithm == "MD5" else f"x-amz-checksum-{algorithm.lower()}"
    return {name: digest(algorithm, body)} if algorithm else {}


def xml(name, *children, **texts):
    leaves = [f"<{tag}>{escape(str(text))}</{tag}>" for tag, text in texts.items()]
    return f"<{name}>{''.join([*leaves, *children])}</{name}>"


def document(text):
    """The body and the headers of a request that sends a document."""
    return {"body": text.encode(), "headers": checksum_header("MD5", text.encode())}


def tagging(tags):
    return document(xml("Tagging", xml("TagSet", *[xml("Tag", Key=key, Value=value) for key, value in tags])))


def rule(*actions, name="rule", prefix="a/", status="Enabled"):
    return xml("Rule", xml("Filter", Prefix=prefix), *actions, ID=name, Status=status)


def lifecycle(*rules):
    return document(xml("LifecycleConfiguration", *rules))


def statement(action, resource, **others):
    return {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": action, "Resource": f"arn:aws:s3:::{resource}", **others}


def policy(*statements):
    return document(json.dumps({"Version": "2012-10-17", "Statement": statements}))
