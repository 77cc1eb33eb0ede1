"""Every allowed difference between the replies of Loggos and of MinIO 2025-01-20, with its reason.

An entry is: the reason; then patterns for the request, the field, the value in Loggos, and the value in MinIO.
"The reference" is Amazon's S3 API reference, and "Amazon" the replies that LocalStack's test suite has recorded from it.
Before you add an entry, read the reference: where Loggos is wrong, fix Loggos.
"""

from urllib.parse import unquote

from tests.interop.minio.comparison import ABSENT, Allowed

READ = "(Get|Head)Object "
ACL = r"Get\w+ \S+\?acl "
ALGORITHM = "(?i:CRC32|CRC32C|CRC64NVME|SHA1|SHA256)"
BASE64 = "[A-Za-z0-9+/]+=+"
MD5 = "[0-9a-f]{32}"


def only_minios_page_is_wrong(seen):
    def is_right(reply):
        return all(reply.get(name, "") == value for name, value in seen.request.expected.items())

    return is_right(seen.loggos_reply) and not is_right(seen.minio_reply)


# fmt: off
ALLOWED = [
    # --- MinIO departs from the reference, from HTTP or from Amazon -------------------------------------------------------------
    Allowed("MinIO's pages can skip keys, repeat a common prefix, or end at the wrong place. The stored keys decide.",
            r"ListObjects(V2)? .*(max-keys|marker|start-after)=",
            r"Contents/\w+|CommonPrefixes/Prefix|IsTruncated|KeyCount|NextMarker|(Next)?ContinuationToken", ".*", ".*",
            only_minios_page_is_wrong),
    Allowed("NextMarker is a key. MinIO appends the state of its cache.",
            "ListObjects ", "NextMarker", ".+", r".+\]", lambda seen: seen.minio.startswith(f"{seen.loggos}[minio_cache:")),
    Allowed("A marker can be any text. MinIO rejects one that ends in the component `.`.",
            r"ListObjects \S+marker=(a/)?\.[ &]", "status", "200", "400 XMinioInvalidResourceName"),
    Allowed("The number of tags needs the right to read tags, which the policy does not give.",
            READ + r".*\(unsigned", "x-amz-tagging-count", ABSENT, r"\d"),
    Allowed("In us-east-1, the owner may create a bucket again.",
            "CreateBucket ", "status", "200", "409 BucketAlreadyOwnedByYou"),
    Allowed("HeadBucket names the region.",
            "HeadBucket ", "x-amz-bucket-region", "us-east-1", ABSENT),
    Allowed("If-Match does not hold for a missing key. MinIO stores the object.",
            r'PutObject .*\[if-match: "0+"\].*missing\)', "status", "404 NoSuchKey", "200"),
    Allowed("MinIO ignores the condition of a delete.",
            r'DeleteObject .*\[if-match: "0+"\]', "status", "412 PreconditionFailed", "204"),
    Allowed("If a copy's source has the required ETag, the reference ignores the required date.",
            r"CopyObject .*-if-match: .*-if-unmodified-since: ", "status", "200", "412 PreconditionFailed"),
    Allowed("A copy keeps its source's Expires and checksum. MinIO drops them.",
            r"(Get|Head)Object(Attributes)? .*a copy\)",
            f"expires|x-amz-checksum-{ALGORITHM}|Checksum/Checksum{ALGORITHM}", ".+", ABSENT),
    Allowed("A copy's result has its checksum.",
            "CopyObject ", f"Checksum{ALGORITHM}", rf"{BASE64}(-\d)?", ABSENT),
    Allowed("MinIO repeats in headers what the reference has only in the result's body.",
            "CopyObject |CompleteMultipartUpload ", f"etag|x-amz-checksum-({ALGORITHM}|type)", ABSENT, ".+"),
    Allowed("A checksum comes with its type.",
            "(Get|Head)Object|CompleteMultipartUpload ", "x-amz-checksum-type|(Checksum/)?ChecksumType",
            "COMPOSITE|FULL_OBJECT", ABSENT),
    Allowed("Amazon's code for a wrong checksum is BadDigest.",
            r"PutObject \S+ten-bytes \[x-amz-checksum-", "status", "400 BadDigest", "400 XAmzContentChecksumMismatch"),
    Allowed("Amazon's code for two checksums is InvalidRequest.",
            "PutObject .*checksum-crc32: .*checksum-sha1: ", "status", "400 InvalidRequest", "400 InvalidArgument"),
    Allowed("HTTP cannot express a range of no bytes. MinIO sends an invalid Content-Range.",
            READ, "status", "200", "206",
            lambda seen: seen.minio_reply["content-length"] == seen.loggos_reply["content-length"] == "0"),
    Allowed("An empty last part exists. MinIO takes it for a range past the end.",
            r"GetObject \S+partNumber=2 ", "status", "200", "416 InvalidRange",
            lambda seen: seen.loggos_reply["content-length"] == "0"),
    Allowed("MinIO loses the full checksum of an empty multipart object.",
            "(Get|Head)Object|CompleteMultipartUpload ", "x-amz-checksum-crc64nvme|.*ChecksumCRC64NVME", "A{11}=", ABSENT),
    Allowed("Any key that was never stored is missing. MinIO rejects those that its file system cannot hold.",
            r"(GetObject|DeleteObject|ListObjects) \S+(a//b?|a/\.\./z|x{256}) ",
            "status", "404 NoSuchKey|204|200", "400 XMinioInvalid(Object|Resource)Name"),
    Allowed("A visitor who may list the bucket gets 404 for a missing key.",
            READ + r".*\(unsigned.*missing and listable\)", "status", "404( NoSuchKey)?", "403( AccessDenied)?"),
    Allowed("Amazon's code for a part number outside 1 to 10,000 is InvalidArgument.",
            r"(GetObject|UploadPart) \S+partNumber=[0x] ",
            "status", "400 InvalidArgument", "400 InvalidPart|400 XMinioAdminInvalidArgument|500 InternalError"),
    Allowed("Aborting an unknown upload is an error.",
            r"AbortMultipartUpload \S+(other-key|=unknown)", "status", "404 NoSuchUpload", "204"),
    Allowed("A page has at most 1,000 parts or uploads.",
            "ListParts |ListMultipartUploads ", "MaxParts|MaxUploads", "1000", "10000"),
    Allowed("Amazon names the last part on the last page too.",
            "ListParts ", "NextPartNumberMarker", r"\d+", "0", lambda seen: seen.minio_reply["IsTruncated"] == "false"),
    Allowed("An upload has a storage class.",
            "ListMultipartUploads ", "Upload/StorageClass", "STANDARD", ""),
    Allowed("MinIO leaves out a size of 0.",
            "GetObjectAttributes ", "ObjectSize", "0", ABSENT),
    Allowed("MinIO misspells the root element.",
            "GetObjectAttributes ", "root", "GetObjectAttributesResponse", "getObjectAttributesResponse"),
    Allowed("MinIO writes this boolean in capitals.",
            r"GetBucket \S+policyStatus ", "IsPublic", "false", "FALSE"),
    Allowed("The type of a grantee is an attribute. MinIO repeats it as an element.",
            ACL, "AccessControlList/Grant/Grantee/Type", ABSENT, "CanonicalUser"),

    # --- MinIO lacks the feature ------------------------------------------------------------------------------------------------
    Allowed("MinIO has no ACLs, so its grant names no user.",
            ACL, "AccessControlList/Grant/Grantee/(ID|DisplayName)", "alice", ABSENT),
    Allowed("MinIO has no ACLs, so it cannot publish an object.",
            r"PutObjectAcl .*\[x-amz-acl: public-read\]", "status", "200", "501 NotImplemented"),
    Allowed("MinIO has no ACLs, so it ignores that of an upload.",
            r"PutObject .*\[x-amz-acl: invalid\]", "status", "400 InvalidArgument", "200"),
    Allowed("MinIO drops the action that aborts uploads.",
            "GetBucketLifecycle ", "Rule/AbortIncompleteMultipartUpload/DaysAfterInitiation", r"2( \| 2)*", ABSENT),
    Allowed("MinIO lacks this header of the reference.",
            "(Get|Put)BucketLifecycle ", "x-amz-transition-default-minimum-object-size", "all_storage_classes_128K", ABSENT),

    # --- Both replies are valid -------------------------------------------------------------------------------------------------
    Allowed("An element without a value may be empty or absent.",
            "List", "Next(Key|UploadId|VersionId)Marker|StartAfter|Checksum(Algorithm|Type)", f"|{ABSENT}", f"|{ABSENT}"),
    Allowed("The reference names no default type. Loggos has HTTP's, and MinIO has Amazon's.",
            READ, "content-type", "application/octet-stream", "binary/octet-stream"),
    Allowed("A 304 may repeat a header that can change while the ETag does not.",
            READ, "x-amz-expiration", "expiry-date=.*", ABSENT, lambda seen: seen.loggos_reply["status"] == "304"),
    Allowed("A URL may escape more characters than it must.",
            "CompleteMultipartUpload ", "Location", ".+", ".+", lambda seen: unquote(seen.loggos) == unquote(seen.minio)),
    Allowed("HTTP lets a server ignore or reject a reversed range.",
            r"GetObject .*\[range: bytes=5-2\]", "status", "200", "416 InvalidRange"),
    Allowed("The reference names no code for a configuration without a rule, or a rule without an action.",
            "PutBucketLifecycle .*(<LifecycleConfiguration></|</Filter></Rule>)",
            "status", "400 (MalformedXML|InvalidRequest)", "400 InvalidArgument"),

    # --- The reference leaves it open, and Loggos replies as the named test of ceph/s3-tests requires ---------------------------
    Allowed("test_lifecycle_invalid_status requires this code.",
            "PutBucketLifecycle .*<Status>On<", "status", "400 MalformedXML", "400 InvalidArgument"),
    Allowed("Amazon S3 treats a repeated key in x-amz-tagging as an invalid header.",
            "PutObject .*a=1&a=2", "status", "400 InvalidArgument", "400 InvalidTag"),
    Allowed("test_put_excess_tags requires this code.",
            "PutObjectTagging .*<Key>10<", "status", "400 InvalidTag", "400 BadRequest"),
    Allowed("test_multipart_upload_empty requires this code. Amazon replies as MinIO does.",
            "CompleteMultipartUpload .*<CompleteMultipartUpload></", "status", "400 MalformedXML", "400 InvalidRequest"),
    Allowed("test_non_multipart_get_part requires this code. Amazon replies as MinIO does.",
            r"GetObject \S+ten-bytes\?partNumber=2 ", "status", "400 InvalidPart", "416 InvalidPartNumber"),
    Allowed("test_object_checksum_sha256 requires this code. Amazon's is InvalidRequest.",
            "PutObject .*checksum-crc32: invalid", "status", "400 BadDigest", "400 InvalidArgument"),
    Allowed("test_multipart_copy_invalid_range requires this code. Amazon's is InvalidArgument or InvalidRequest, with 400.",
            "UploadPartCopy .*-source-range: ", "status", "400 InvalidRange", "400 InvalidArgument|416 InvalidRange"),
    Allowed("test_multipart_use_cksum_helper_sha256 requires the number of parts here. Amazon replies as MinIO does.",
            "GetObjectAttributes ", f"Checksum/Checksum{ALGORITHM}", rf"{BASE64}-\d", BASE64,
            lambda seen: seen.loggos.startswith(seen.minio)),

    # --- Loggos differs from MinIO and Amazon by design, as its manual says -----------------------------------------------------
    Allowed("A copy shares its source's blocks without reading them, so it keeps the ETag of a multipart source.",
            "CopyObject ", "ETag", rf'"{MD5}-\d"', f'"{MD5}"', lambda seen: seen.loggos == seen.request.expected["ETag"]),
    Allowed("A policy can allow only reading and listing.",
            "PutBucketPolicy .*s3:PutObject", "status", "501 NotImplemented", "204"),
]
# fmt: on
