"""Every operation, parameter and header in botocore's model of S3 is served, or is listed here as refused."""

import re
from functools import cache

from botocore.loaders import Loader
from botocore.model import ServiceModel
from botocore.parsers import RestXMLParser

from loggos.files.s3 import unsupported
from loggos.files.s3.errors import S3Error
from loggos.files.s3.router import ROUTES
from tests.files.s3.kit import s3_story

TESTED_ELSEWHERE = re.compile("Acl|Policy|PublicAccess|Ownership|Tagging|Lifecycle|Cors|Multipart|DeleteObjects|Attributes")
COLLECTION = "Bucket(Analytics|IntelligentTiering|Inventory|Metrics)Configuration"
ERRORS = {
    "GetBucketEncryption": (404, "ServerSideEncryptionConfigurationNotFoundError"),
    "GetBucketWebsite": (404, "NoSuchWebsiteConfiguration"),
    "GetBucketReplication": (404, "ReplicationConfigurationNotFoundError"),
    "GetBucketMetadataConfiguration": (404, "MetadataConfigurationNotFound"),
    "GetBucketMetadataTableConfiguration": (404, "MetadataTableConfigurationNotFound"),
    "GetObjectLockConfiguration": (404, "ObjectLockConfigurationNotFoundError"),
    "GetObjectAnnotation": (404, "NoSuchAnnotation"),
    "GetObject(Retention|LegalHold)": (400, "InvalidRequest"),
    "RestoreObject": (403, "InvalidObjectState"),
    f"Get{COLLECTION}": (404, "NoSuchConfiguration"),
    f"Put{COLLECTION}|PutBucket(Encryption|Replication|Website)|PutObject(Annotation|LockConfiguration|Retention)"
    "|CreateBucketMetadata.*|Update.*|CreateSession|RenameObject|SelectObjectContent|GetObjectTorrent": (501, "NotImplemented"),
    "GetPart": (501, "NotImplemented"),
}
# What may have any value, although the operation's route does not name it.
PASSING = re.compile(
    "cache-control|content-(?!range).*|expires|range|id|bucket-region|continuation-token|(max-)?annotation.+|x-amz-("
    "(source-)?expected-bucket-owner|request-payer|mfa|bypass-governance-retention|optional-object-attributes|bucket-namespace"
    "|(sdk-)?checksum-(algorithm|mode|type|crc.*|sha1|sha256)|website-redirect-location|object-annotation-directive"
    "|tagging(-directive)?|skip-destination-validation|confirm-remove-self-bucket-access|transition-default-minimum-object-size)"
)


@cache
def operations():
    model = ServiceModel(Loader().load_service_model("s3", "service-2"))
    return {name: model.operation_model(name) for name in model.operation_names}


def inputs(operation, location):
    members = operation.input_shape.members.items()
    return {name: shape.serialization["name"] for name, shape in members if shape.serialization.get("location") == location}


@s3_story()
async def test_each_operation_on_a_subresource_gets_its_answer_and_changes_nothing(play):
    await play.ok("PUT", "/box/k", b"kept")
    for name, operation in operations().items():
        method, target = operation.http["method"], operation.http["requestUri"].format_map({"Bucket": "box", "Key+": "k"})
        if "?" not in target or TESTED_ELSEWHERE.search(name):
            continue
        parameters = inputs(operation, "querystring")
        target += "".join(f"&{parameters[each]}=1" for each in operation.input_shape.required_members if each in parameters)
        success = (operation.http.get("responseCode", 200), "")
        reply = await play.s3(method, target)
        assert reply.error == next((error for names, error in ERRORS.items() if re.fullmatch(names, name)), success), name
        RestXMLParser().parse({"status_code": reply.status, "headers": reply.headers, "body": reply.body}, operation.output_shape)
        if reply.status != 501:
            assert (await play.s3(method, target.replace("box", "absent"))).error == (404, "NoSuchBucket"), name
    assert await play.get("/box/k") == b"kept"


@s3_story()
async def test_no_subresource_is_taken_for_a_plain_write(play):
    await play.ok("PUT", "/box/k", b"kept")
    await play.ok("PUT", "/empty")
    names = {name for each in operations().values() for name in re.findall(r"\?([\w-]+)", each.http["requestUri"])}
    names |= {"part", "default-storage-class"}  # older versions of botocore lack these
    for query in ("future", "future=", "partNumber=1", "uploadid=1", *sorted(f"{name}=1" for name in names)):
        for method, path in (("PUT", "/box/k"), ("DELETE", "/box/k"), ("PUT", "/absent"), ("DELETE", "/empty")):
            await play.s3(method, f"{path}?{query}")
    assert await play.get("/box/k") == b"kept"
    assert {"empty", "absent"} & set((await play.ok("GET", "/")).all("Name")) == {"empty"}


def passes(check, *arguments):
    try:
        check(*arguments)
    except S3Error:
        return False
    return True


def test_a_parameter_or_header_is_read_or_refused_unless_it_is_harmless():
    for row, route in ROUTES.items():
        if operation := operations().get(route.name):
            method = operation.http["method"]
            for name in {name.lower() for name in inputs(operation, "header").values()} - set(route.accepts):
                assert passes(unsupported.check_headers, method, {name: "1"}, ()) == bool(PASSING.fullmatch(name)), (row, name)
            for name in set(inputs(operation, "querystring").values()) - set(route.accepts):
                is_passed = passes(unsupported.check_parameters, method, "k" * ("/key" in row), {name: "1"}, ())
                assert is_passed == bool(PASSING.fullmatch(name)), (row, name)


@s3_story()
async def test_a_feature_can_be_turned_off_but_not_on(play):
    await play.ok("PUT", "/box/k")
    suspended, enabled = "<Status>Suspended</Status>", "<Status>Enabled</Status>"
    rule = "<QueueConfiguration><Filter><S3Key><FilterRule><Name/></FilterRule></S3Key></Filter></QueueConfiguration>"
    for target, root, off, on in (
        ("?versioning", "VersioningConfiguration", suspended, enabled),
        ("?versioning", "VersioningConfiguration", "", f"{suspended}<MfaDelete>Enabled</MfaDelete>"),
        ("?accelerate", "AccelerateConfiguration", suspended, enabled),
        ("?abac", "AbacStatus", "<Status>Disabled</Status>", enabled),
        ("?logging", "BucketLoggingStatus", "", "<LoggingEnabled/>"),
        ("?notification", "NotificationConfiguration", "", rule),
        ("?requestPayment", "RequestPaymentConfiguration", "<Payer>BucketOwner</Payer>", "<Payer>Requester</Payer>"),
        ("/k?legal-hold", "LegalHold", "<Status>OFF</Status>", "<Status>ON</Status>"),
    ):
        await play.ok("PUT", f"/box{target}", f"<{root}>{off}</{root}>".encode())
        assert (await play.s3("PUT", f"/box{target}", f"<{root}>{on}</{root}>".encode())).error == (501, "NotImplemented"), on


@s3_story()
async def test_the_default_storage_class_is_always_standard(play):
    target, root = "/box?default-storage-class", "DefaultStorageClassConfiguration"
    for storage_class, status in ("STANDARD", 200), ("INTELLIGENT_TIERING", 501):
        body = f"<{root}><DefaultStorageClass>{storage_class}</DefaultStorageClass></{root}>"
        assert (await play.s3("PUT", target, body.encode())).status == status
        assert (await play.ok("GET", target)).all("DefaultStorageClass") == ["STANDARD"]
