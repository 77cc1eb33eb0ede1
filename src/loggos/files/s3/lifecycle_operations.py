"""The S3 operations that set, get and delete a bucket's lifecycle rules, which expire objects and unfinished uploads.

Rules are validated strictly, because ignoring a filter that is not understood would delete too much.
"""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from typing import Final
from urllib.parse import quote
from xml.etree.ElementTree import Element, SubElement

from msgspec.structs import replace

from loggos.files.context import paced
from loggos.files.http import HttpResponse
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace.lifecycle import DAY_MS, Lifecycle, Rule, decode_lifecycle
from loggos.files.objects import keys, settings
from loggos.files.s3 import documents, http_headers, tags
from loggos.files.s3.call import NO_CONTENT, Route, Routes, S3Call, number
from loggos.files.s3.documents import malformed
from loggos.files.s3.errors import S3Error
from loggos.files.s3.unsupported import not_implemented
from loggos.security.grants import Operation

_RULES_MAX: Final = 1_000  # This limit and _ID_CHARACTERS_MAX are those of Amazon S3.
_ID_CHARACTERS_MAX: Final = 255
# The rules are stored both parsed and as XML, and the two forms must fit one entry of the replicated log.
_BYTES_MAX: Final = 256 << 10
# An HTTP date cannot express this time or a later one.
_YEAR_10000_MS: Final = 253_402_300_800_000
# This header has no effect. It is stored and returned because Terraform waits until it reads the value back.
_MINIMUM_SIZE: Final = "x-amz-transition-default-minimum-object-size"
_MINIMUM_SIZES: Final = ("all_storage_classes_128K", "varies_by_storage_class")
_ROOT: Final = "LifecycleConfiguration"
_SIZES: Final = ("ObjectSizeGreaterThan", "ObjectSizeLessThan")
# The XML elements that each element may contain: first those of a rule's actions, then those of all elements with children.
_ACTIONS: Final = {
    "Expiration": ("Days", "Date", "ExpiredObjectDeleteMarker"),
    "AbortIncompleteMultipartUpload": ("DaysAfterInitiation",),
    "NoncurrentVersionExpiration": ("NoncurrentDays", "NewerNoncurrentVersions"),
}
_CHILDREN: Final = {
    _ROOT: ("Rule",),
    "Rule": ("ID", "Status", "Prefix", "Filter", *_ACTIONS),
    "Filter": ("Prefix", "Tag", "And", *_SIZES),
    "And": ("Prefix", "Tag", *_SIZES),
    "Tag": ("Key", "Value"),
    **_ACTIONS,
}
# The names that the parser admits at each depth. Transitions get through it, so that `_check_shape` can say they are unsupported.
_KNOWN_ELEMENTS: Final = {"Transition", "NoncurrentVersionTransition", "StorageClass"}.union(*_CHILDREN.values())
_DEPTH_MAX: Final = 5  # below the root, as in Rule/Filter/And/Tag/Key
_LEVELS: Final = _DEPTH_MAX * [_KNOWN_ELEMENTS]
# This many rules are parsed before other tasks of the event loop get to run.
_RULES_PER_TURN: Final = 25


def _invalid(reason: str, code: str = "InvalidArgument") -> S3Error:
    return S3Error(400, code, f"The lifecycle rules are invalid: {reason}")


def _check_shape(parent: Element) -> None:
    """Raise S3Error if an element, or one below it, has stray text or a child that is unknown or repeated."""
    if parent.tag in _CHILDREN and "".join([parent.text or "", *[child.tail or "" for child in parent]]).strip():
        raise malformed(f"{parent.tag} must hold only elements")
    for child in parent:
        if child.tag.endswith("Transition"):
            raise not_implemented("A transition to another storage class")
        if child.tag not in _CHILDREN.get(parent.tag, ()):
            raise malformed(f"remove {child.tag:.64} from {parent.tag}")
        if child.tag not in ("Rule", "Tag") and len(parent.findall(child.tag)) > 1:
            raise malformed(f"{parent.tag} repeats {child.tag}")
        _check_shape(child)


def _count(rule: Element, name: str, lowest: int = 1) -> int | None:
    """Return the number in a rule's element `name`, or None if it has none. Raises S3Error if it is below `lowest`."""
    if (text := rule.findtext(f".//{name}")) is None:
        return None
    if (value := number({name: text.strip()}, name, -1)) < lowest:
        raise _invalid(f"{name} must be at least {lowest}")
    return value


def _date_ms(text: str | None) -> int | None:
    """Convert a rule's Date to Unix time, or return None if it has none. Raises S3Error unless the date is a midnight in UTC."""
    if text is None:
        return None
    with suppress(ValueError):
        date = datetime.fromisoformat(text.strip())
        date_ms = int(date.replace(tzinfo=date.tzinfo or UTC).timestamp() * 1000)
        is_midnight = date_ms % DAY_MS == 0
        if is_midnight and date_ms >= 0:
            return date_ms
    raise _invalid("Date must be a midnight in UTC, such as 2030-01-01T00:00:00Z")


def _rule(element: Element) -> Rule:
    """Parse and validate one Rule element. Raises S3Error."""
    if element.findtext("Status") not in ("Enabled", "Disabled"):
        raise malformed("a rule's Status must be Enabled or Disabled")
    # Some clients send an empty Prefix beside the filter that they mean.
    filters = [each for each in (*element.findall("Prefix"), *element.findall("Filter/*")) if each.text or len(each)]
    if len(filters) > 1:
        raise malformed("a rule has several filters, so put them into one And")
    # An ExpiredObjectDeleteMarker of "false" asks for nothing, so it may accompany Days or Date.
    if len([each for each in element.findall("Expiration/*") if each.text != "false"]) > 1:
        raise malformed("give an Expiration only one of Days, Date and ExpiredObjectDeleteMarker")
    if not any(element.findall(f"{action}/*") for action in _ACTIONS):
        raise _invalid("a rule has no action, so add one such as Expiration", "InvalidRequest")
    rule = Rule(
        id=element.findtext("ID", ""),
        prefix="".join([prefix.text or "" for prefix in element.iter("Prefix")]),
        days=_count(element, "Days"),
        date_ms=_date_ms(element.findtext("Expiration/Date")),
        abort_days=_count(element, "DaysAfterInitiation"),
        tags=tags.from_elements(element.iter("Tag")),
        larger_than=_count(element, "ObjectSizeGreaterThan", lowest=0),
        smaller_than=_count(element, "ObjectSizeLessThan"),
    )
    # These two concern old versions of objects, which Loggos does not keep. They are validated, and otherwise ignored.
    _count(element, "NoncurrentDays")
    _count(element, "NewerNoncurrentVersions", lowest=0)
    if rule.abort_days and (rule.tags or rule.larger_than or rule.smaller_than):
        raise _invalid("filter AbortIncompleteMultipartUpload only by a prefix", "InvalidRequest")
    if rule.smaller_than and rule.smaller_than <= (rule.larger_than or 0):
        raise _invalid("ObjectSizeLessThan must be above ObjectSizeGreaterThan", "InvalidRequest")
    return rule


def _xml(element: Element) -> str:
    """Return an element as XML, without attributes and without the white space between elements."""
    children = map(_xml, element) if element.tag in _CHILDREN else [documents.escape(element.text or "")]
    return documents.element(element.tag, *children)


async def _read(call: S3Call) -> Lifecycle:
    """Return the rules in a request's body, both parsed and as XML. A rule without an ID gets a random one. Raises S3Error."""
    if (minimum_size := call.headers.get(_MINIMUM_SIZE, _MINIMUM_SIZES[0])) not in _MINIMUM_SIZES:
        raise _invalid(f"{_MINIMUM_SIZE} must be {' or '.join(_MINIMUM_SIZES)}")
    root = await documents.read(call.body, _ROOT, *_LEVELS, bytes_max=_BYTES_MAX)
    if not 1 <= len(root) <= _RULES_MAX:
        raise malformed(f"send 1 to {_RULES_MAX} rules")
    _check_shape(root)
    rules: dict[str, Rule | None] = {}  # by ID; None stands for a disabled rule
    async for element in paced(root, _RULES_PER_TURN):
        [name] = element.findall("ID") or [SubElement(element, "ID")]
        name.text = name.text or call.store.files.env.entropy.token(8).hex()
        rule = _rule(element)
        if rule.id in rules or len(rule.id) > _ID_CHARACTERS_MAX:
            raise _invalid(f"give each rule its own ID of at most {_ID_CHARACTERS_MAX} characters")
        rules[rule.id] = rule if element.findtext("Status") == "Enabled" else None
    xml = "".join(map(_xml, root))
    if len(xml.encode()) > _BYTES_MAX:
        raise _invalid(f"they have more than {_BYTES_MAX} bytes, so send fewer")
    # The rules run as the request's user, but outlive the request. So the `token`, which ties a caller to a lock or a task,
    # and the client's address are dropped.
    author = replace(call.who.by, token=0, address="")
    return Lifecycle(author, tuple(filter(None, rules.values())), xml, minimum_size)


async def put(call: S3Call) -> HttpResponse:
    """PutBucketLifecycleConfiguration: replace the rules, and start to apply them."""
    await call.who.require_tree("PutBucketLifecycleConfiguration", keys.bucket_path(call.bucket), Operation.DELETE)
    lifecycle = await _read(call)
    await settings.set_bucket_setting(call.store, call.who.by, call.bucket, stored.LIFECYCLE, stored.encode(lifecycle))
    call.store.files.expiry_requested.set()
    return HttpResponse(headers=f"{_MINIMUM_SIZE}: {lifecycle.minimum_size}\r\n")


async def get(call: S3Call) -> HttpResponse:
    """GetBucketLifecycleConfiguration: return the rules as they were sent."""
    lifecycle = decode_lifecycle(await settings.bucket_setting(call.store, call.who.by, call.bucket, stored.LIFECYCLE))
    if not lifecycle.xml:
        raise S3Error(404, "NoSuchLifecycleConfiguration", f"The bucket {call.bucket} has no lifecycle rules")
    return replace(documents.document(_ROOT, lifecycle.xml), headers=f"{_MINIMUM_SIZE}: {lifecycle.minimum_size}\r\n")


async def delete(call: S3Call) -> HttpResponse:
    """DeleteBucketLifecycle: remove the rules. Nothing expires by them after the response."""
    await settings.set_bucket_setting(call.store, call.who.by, call.bucket, stored.LIFECYCLE, b"")
    return NO_CONTENT


def expiration_header(call: S3Call) -> str:
    """Return the header that says when the request's object expires, or "" if it does not."""
    files = call.store.files
    lifecycle = files.machine.expiry.lifecycle(call.bucket)
    if not lifecycle.rules:
        return ""
    node = files.machine.objects.resolve(files.superuser, keys.key_path(call.bucket, call.key)).node
    expiry = None if node is None else lifecycle.expiry(call.key, node)
    if expiry is None or expiry.due_ms >= _YEAR_10000_MS:
        return ""
    return f'x-amz-expiration: expiry-date="{http_headers.date(expiry.due_ms // 1000)}", rule-id="{quote(expiry.rule)}"\r\n'


# The operations whose responses carry the `expiration_header`.
ANNOUNCING: Final = frozenset({"GetObject", "HeadObject", "PutObject", "PostObject", "CopyObject", "CompleteMultipartUpload"})
ROUTES: Routes = {
    "GET /bucket?lifecycle": Route("GetBucketLifecycleConfiguration", get),
    "PUT /bucket?lifecycle": Route("PutBucketLifecycleConfiguration", put, (Operation.ALTER,), (_MINIMUM_SIZE,)),
    "DELETE /bucket?lifecycle": Route("DeleteBucketLifecycle", delete, (Operation.ALTER,)),
}
