"""The random requests of one seed, in a bucket of its own. Each step is a method that sends one request or a few."""

import random
from urllib.parse import quote

from tests.interop.minio import inputs, unusual
from tests.interop.minio.inputs import FUTURE, OTHER_ETAG, PAST, checksum_header, document, xml
from tests.interop.minio.messages import Request

# How often a seed takes each step. The order is random.
STEPS = {
    "put": 50, "read": 100, "attributes": 8, "copy": 25, "delete": 8, "delete_many": 4, "list_objects": 50, "multipart": 10,
    "tags": 15, "lifecycle": 3, "policy": 4, "folder": 2, "head_bucket": 1, "send_unusual": 1,
}  # fmt: skip
PAGES_MAX = 2 * len(inputs.KEYS)


def succeeded(reply):
    return reply["status"].startswith("2")


def expected_page(keys, query, after):
    """The page of a listing, as Amazon's reference defines it."""
    prefix = query.get("prefix", "")
    delimiter = query.get("delimiter")
    is_common = {}
    for rest in [key.removeprefix(prefix) for key in keys if key.startswith(prefix)]:
        name, found, _ = rest.partition(delimiter) if delimiter else (rest, "", "")
        is_common[prefix + name + found] = bool(found)
    names = sorted(name for name in is_common if name > after)
    page = names[: query.get("max-keys")]
    return {
        "Contents/Key": " | ".join(name for name in page if not is_common[name]),
        "CommonPrefixes/Prefix": " | ".join(name for name in page if is_common[name]),
        "IsTruncated": str(page != names).lower(),
    }


class Workload:
    def __init__(self, comparison, bucket):
        self.comparison = comparison
        self.bucket = bucket
        self.random = random.Random(comparison.seed)
        self.pick = self.random.choice
        self.etags = {}  # of the objects that exist
        self.notes = {}  # of the same keys

    def run(self):
        self.send("CreateBucket", "PUT")
        steps = [name for name, count in STEPS.items() for _ in range(count)]
        self.random.shuffle(steps)
        for name in steps:
            getattr(self, name)()
        self.empty_parts()
        for key in list(self.etags):
            self.send("GetObject", "GET", key)
            self.delete(key)
        self.send("ListObjects", "GET")
        self.send("DeleteBucket", "DELETE")
        self.send("HeadBucket", "HEAD")

    def exchange(self, operation, method, key="", *arguments, **options):
        if key:
            options.setdefault("note", self.notes[key] if key in self.etags else "missing")
        options = {"signing": "url" if self.chance(0.15) else "header", "is_host_style": self.chance(0.2), **options}
        return self.comparison.send(Request(operation, method, self.bucket, key, *arguments, **options))

    def send(self, *request, **options):
        """Compare the replies to a request, and return that of Loggos."""
        return self.exchange(*request, **options)[0]

    def write(self, operation, method, key, *arguments, **options):
        """Send a request that stores an object. If only one server stores it, as is sometimes allowed, delete it from both."""
        ours, theirs = self.exchange(operation, method, key, *arguments, **options)
        etag, other = [reply.get("etag") or reply.get("ETag") for reply in (ours, theirs)]
        if etag != other:
            self.delete(key)
        elif etag:
            self.etags[key] = etag
            self.notes[key] = "a copy" if operation == "CopyObject" else ""
        return succeeded(ours)

    def chance(self, probability):
        return self.random.random() < probability

    def some(self, choices, probability):
        """Some of the names, each with one of its values."""
        return {name: self.pick(values) for name, values in choices.items() if self.chance(probability)}

    def key(self):
        """A key that probably exists."""
        return self.pick(list(self.etags) if self.etags and self.chance(0.9) else inputs.KEYS)

    def content(self):
        return self.random.randbytes(self.pick(inputs.SIZES))

    def conditions(self, key, prefix=""):
        """No condition, one, or a pair whose result Amazon's reference states."""
        etag = self.etags.get(key, OTHER_ETAG)
        choices = [{name: value} for name in ("if-match", "if-none-match") for value in (etag, etag.strip('"'), OTHER_ETAG, "*")]
        choices += [{name: value} for name in ("if-modified-since", "if-unmodified-since") for value in (PAST, FUTURE)]
        choices += [{"if-match": etag, "if-unmodified-since": PAST}, {"if-none-match": etag, "if-modified-since": PAST}]
        return {prefix + name: value for name, value in self.pick(choices).items()} if self.chance(0.5) else {}

    def put(self):
        key = self.pick(inputs.KEYS)
        body = self.content()
        if self.chance(0.1):
            self.write("PutObject", "PUT", key, body=body, signing="url-v2")
            return
        headers = self.some(inputs.STORED_HEADERS, 0.25) | checksum_header(self.pick(("", "", "MD5", *inputs.ALGORITHMS)), body)
        if self.chance(0.25):
            headers |= self.pick(
                [{"if-none-match": "*"}, {"if-match": self.etags.get(key, OTHER_ETAG)}, {"if-match": OTHER_ETAG}]
            )
        self.write("PutObject", "PUT", key, headers=headers, body=body)

    def read(self, key=None):
        key = key or self.key()
        method = self.pick(("GET", "GET", "HEAD"))
        headers = {"range": f"bytes={self.pick(inputs.RANGES)}"} if self.chance(0.35) else self.conditions(key)
        headers |= self.some({"x-amz-checksum-mode": ["ENABLED"]}, 0.4)
        overrides = {f"response-{name}": values for name, values in inputs.STORED_HEADERS.items() if name[0] in "ce"}
        query = {} if headers else self.some(overrides, 0.2)
        signing = self.pick(("header", "url") if headers else ("header", "url", "url-v2"))
        self.send(f"{method.title()}Object", method, key, query, headers, signing=signing)

    def attributes(self, key=None):
        key = key or self.key()
        names = self.random.sample(("ETag", "Checksum", "StorageClass", "ObjectSize"), 3)
        self.send("GetObjectAttributes", "GET", key, {"attributes": ""}, {"x-amz-object-attributes": ",".join(names)})
        self.send("GetObjectAcl", "GET", key, {"acl": ""})

    def source(self, key):
        return {"x-amz-copy-source": f"{self.pick(('', '/'))}{self.bucket}/{quote(key, safe=self.pick(('', '/')))}"}

    def copy(self):
        source = self.key()
        key = source if self.chance(0.1) else self.pick(inputs.KEYS)
        headers = self.source(source) | self.conditions(source, "x-amz-copy-source-")
        if key == source or self.chance(0.4):
            headers |= {"x-amz-metadata-directive": "REPLACE", **self.some(inputs.STORED_HEADERS, 0.25)}
        if "x-amz-tagging" in headers:
            headers["x-amz-tagging-directive"] = "REPLACE"
        self.write("CopyObject", "PUT", key, headers=headers, expected={"ETag": self.etags.get(source)})
        self.send("GetObject", "GET", key)

    def delete(self, key=None):
        key = key or self.key()
        self.send("DeleteObject", "DELETE", key)
        self.etags.pop(key, None)

    def delete_many(self):
        keys = self.random.sample(inputs.KEYS, self.pick((1, 3, 6)))
        text = xml("Delete", *[xml("Object", Key=key) for key in keys], **self.some({"Quiet": ("true", "false")}, 0.5))
        self.send("DeleteObjects", "POST", query={"delete": ""}, **document(text))
        self.etags = {key: etag for key, etag in self.etags.items() if key not in keys}

    def folder(self):
        """A name is a file, a folder with a marker, a folder without one, and a file again."""
        for key in ("folder", "folder/", "folder/in/file", "folder"):
            self.write("PutObject", "PUT", key)
            self.send("HeadObject", "HEAD", self.pick(("folder", "folder/")))
            self.send("ListObjects", "GET", query={"prefix": self.pick(("fold", "folder/")), "delimiter": self.pick(("", "/"))})
            self.delete(key)

    def list_objects(self):
        """Read all pages of a listing."""
        choices = {"prefix": inputs.PREFIXES, "delimiter": inputs.DELIMITERS, "encoding-type": ["url"], "max-keys": (1, 3, 7)}
        query = self.some(choices, 0.5)
        starts = [key for key in (*inputs.KEYS, *inputs.PREFIXES) if key.startswith(query.get("prefix", ""))]
        if is_v2 := self.chance(0.5):
            query |= {"list-type": 2, **self.some({"start-after": starts, "fetch-owner": ("true", "false")}, 0.3)}
        else:
            query |= self.some({"marker": starts}, 0.3)
        after = query.get("start-after") or query.get("marker", "")
        for _ in range(PAGES_MAX):
            expected = expected_page(self.etags, query, after)
            page, theirs = self.exchange("ListObjectsV2" if is_v2 else "ListObjects", "GET", query=query, expected=expected)
            has_diverged = any(page.get(name) != theirs.get(name) for name in expected)
            if page.get("IsTruncated") != "true" or (is_v2 and has_diverged):  # The two tokens would name different places.
                return
            after = max(name for field in ("Contents/Key", "CommonPrefixes/Prefix") for name in expected[field].split(" | "))
            query = query | ({"continuation-token": page["NextContinuationToken"]} if is_v2 else {"marker": page["NextMarker"]})
        raise AssertionError(f"The listing does not end.\n{self.comparison.report()}")

    def multipart(self):
        key = self.pick(inputs.KEYS)
        algorithm = self.pick(inputs.ALGORITHMS) if self.chance(0.4) else ""
        headers = self.some(inputs.STORED_HEADERS, 0.25) | ({"x-amz-checksum-algorithm": algorithm} if algorithm else {})
        upload = {"uploadId": self.send("CreateMultipartUpload", "POST", key, {"uploads": ""}, headers)["UploadId"]}
        parts = {}
        for number in self.pick(([1], [1], [1, 1], [1, 2], [2, 1], [3, 7, 10])):
            is_large = number == 1 and self.chance(0.4)
            parts[number] = self.part(key, {**upload, "partNumber": number}, algorithm, is_large)
            getattr(self, self.pick(("put", "read", "delete")))()
        markers = [0, *sorted(parts)[:-1]]  # MinIO crashes if the marker is the last part.
        self.send("ListParts", "GET", key, upload | self.some({"max-parts": (1, 2), "part-number-marker": markers}, 0.3))
        self.send("ListMultipartUploads", "GET", query={"uploads": "", "prefix": key})
        named = sorted(parts, reverse=self.chance(0.15))[: self.pick((1, 3, 3, 3))]
        body = xml("CompleteMultipartUpload", *[parts[number] for number in named]).encode()
        condition = {"if-none-match": "*"} if len(named) == 1 and self.chance(0.2) else {}
        if self.write("CompleteMultipartUpload", "POST", key, upload, condition, body):
            self.send("GetObject", "GET", key, {"partNumber": self.random.randint(1, len(named))})
            self.read(key)
            self.attributes(key)
        else:
            self.send("AbortMultipartUpload", "DELETE", key, upload)
        self.send("ListParts", "GET", key, upload)

    def part(self, key, query, algorithm, is_large):
        """Upload or copy a part, and return its element for the completion."""
        if self.etags and not (algorithm or is_large) and self.chance(0.6):
            headers = self.source(self.key()) | self.some({"x-amz-copy-source-range": ("bytes=0-0", "bytes=2-9")}, 0.5)
            if succeeded(reply := self.send("UploadPartCopy", "PUT", key, query, headers)):
                return xml("Part", PartNumber=query["partNumber"], ETag=reply["ETag"])
        body = self.random.randbytes(inputs.PART_BYTES_MIN) if is_large else self.content()
        return self.upload_part(key, query, algorithm, body)

    def upload_part(self, key, query, algorithm, body):
        reply = self.send("UploadPart", "PUT", key, query, checksum_header(algorithm, body), body)
        checksum = {f"Checksum{algorithm}": inputs.digest(algorithm, body)} if algorithm else {}
        return xml("Part", PartNumber=query["partNumber"], ETag=reply["etag"], **checksum)

    def empty_parts(self):
        """Uploads that end with an empty part, which `multipart` rarely draws."""
        key = self.key()
        for sizes in ([0], [inputs.PART_BYTES_MIN, 0]):
            created = self.send("CreateMultipartUpload", "POST", key, {"uploads": ""}, {"x-amz-checksum-algorithm": "CRC64NVME"})
            upload = {"uploadId": created["UploadId"]}
            parts = [
                self.upload_part(key, {**upload, "partNumber": number}, "CRC64NVME", bytes(size))
                for number, size in enumerate(sizes, 1)
            ]
            self.write("CompleteMultipartUpload", "POST", key, upload, body=xml("CompleteMultipartUpload", *parts).encode())
            self.send("GetObject", "GET", key, {"partNumber": len(parts)})

    def tags(self):
        key = self.key()
        query = {"tagging": ""}
        if self.chance(0.5):
            self.send(
                "PutObjectTagging", "PUT", key, query, **inputs.tagging(self.random.sample(inputs.TAGS, self.pick(range(4))))
            )
        elif self.chance(0.4):
            self.send("DeleteObjectTagging", "DELETE", key, query)
        self.send("GetObjectTagging", "GET", key, query)

    def lifecycle(self):
        query = {"lifecycle": ""}
        rules = []
        for days in self.random.sample((2, 30, 365), self.pick((1, 2, 3))):
            actions = [xml("Expiration", Days=days), xml("AbortIncompleteMultipartUpload", DaysAfterInitiation=2)]
            options = self.some({"prefix": ("", "a", "pub/"), "status": ("Enabled", "Disabled")}, 0.7)
            rules.append(inputs.rule(*actions[: self.pick((1, 2))], name=f"after-{days}", **options))
        self.send("PutBucketLifecycle", "PUT", query=query, **inputs.lifecycle(*rules))
        self.send("GetBucketLifecycle", "GET", query=query)
        for step in (self.put, self.copy, self.read, self.read):
            step()
        self.send("DeleteBucketLifecycle", "DELETE", query=query)

    def policy(self):
        """Make something public, and then private again."""
        query = {"policy": ""}
        statements = [inputs.statement("s3:GetObject", f"{self.bucket}/{self.pick(('', 'a', 'a/', 'pub/'))}*")]
        if is_listable := self.chance(0.5):
            statements.append(inputs.statement("s3:ListBucket", self.bucket))
        self.send("PutBucketPolicy", "PUT", query=query, **inputs.policy(*statements))
        self.send("GetBucketPolicy", "GET", query=query)
        self.visit(8, is_listable)
        self.send("DeleteBucketPolicy", "DELETE", query=query)
        self.visit(2, is_listable=False)

    def visit(self, reads, is_listable):
        """Send requests without a signature."""
        for method in self.random.choices(("GET", "HEAD"), k=reads):
            key = self.key() if self.chance(0.7) else "a/missing"
            note = {"note": "missing and listable"} if is_listable and key not in self.etags else {}
            self.send(f"{method.title()}Object", method, key, signing="unsigned", **note)
        self.send(
            "ListObjectsV2", "GET", query={"list-type": 2, **self.some({"prefix": inputs.PREFIXES}, 0.5)}, signing="unsigned"
        )
        self.send("GetBucket", "GET", query={self.pick(("policy", "acl", "uploads", "lifecycle")): ""}, signing="unsigned")
        method = self.pick(("PUT", "DELETE"))
        self.send(f"{method.title()}Object", method, self.key(), signing="unsigned")

    def head_bucket(self):
        self.send("HeadBucket", "HEAD")
        self.comparison.send(Request("ListBuckets", "GET"))
        self.send("ListObjectVersions", "GET", query={"versions": ""})
        for question in inputs.BUCKET_QUESTIONS:
            self.send("GetBucket", "GET", query={question: ""})

    def send_unusual(self):
        """After a write that only one server accepts, make them equal again. After any other, compare its effect."""
        key = unusual.KEY
        self.write("PutObject", "PUT", key, body=b"0123456789")
        upload = self.send("CreateMultipartUpload", "POST", key, {"uploads": ""})["UploadId"]
        requests = unusual.requests(self.bucket, upload)
        self.random.shuffle(requests)
        for request in requests:
            ours, theirs = self.comparison.send(request)
            if request.method != "GET" and succeeded(ours) != succeeded(theirs):
                self.write("PutObject", "PUT", key, body=b"0123456789")
                for setting in request.query.keys() & {"policy", "lifecycle"}:
                    self.send(f"DeleteBucket{setting.title()}", "DELETE", query={setting: ""})
            elif request.method != "GET" and request.key == key:
                self.send("HeadObject", "HEAD", key)
        self.send("AbortMultipartUpload", "DELETE", key, {"uploadId": upload})
