"""Parses and writes S3's ACLs. Loggos has two: `private`, and `public-read`, which adds READ for anyone."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from loggos.files.http import HttpResponse
from loggos.files.namespace.object_metadata import ACL_HEADER
from loggos.files.s3 import documents
from loggos.files.s3.call import S3Call
from loggos.files.s3.documents import document, element, fields
from loggos.files.s3.errors import S3Error

PUBLIC_READ: Final = "public-read"
_GRANT_READ: Final = "x-amz-grant-read"
HEADERS: Final = (ACL_HEADER, _GRANT_READ)
# The canned ACLs that count as `private`. "" stands for a request without the header.
_PRIVATE: Final = ("", "private", "bucket-owner-full-control", "bucket-owner-read")
# S3's other canned ACLs, which are rejected because Loggos cannot enforce them.
_OTHERS: Final = ("public-read-write", "authenticated-read", "aws-exec-read", "log-delivery-write")
_PERMISSIONS: Final = ("FULL_CONTROL", "READ", "READ_ACP", "WRITE", "WRITE_ACP")
_ALL_USERS: Final = "http://acs.amazonaws.com/groups/global/AllUsers"
# The elements that an ACL's document may have, at each level below its root.
_LEVELS: Final = (
    ("Owner", "AccessControlList"),
    ("ID", "DisplayName", "Grant"),
    ("Grantee", "Permission"),
    ("ID", "DisplayName", "URI", "EmailAddress", "Type"),
)


def _unsupported(what: str) -> S3Error:
    advice = "use the ACL `private` or `public-read`, and `loggos grant` for the rights of users"
    return S3Error(501, "NotImplemented", f"Loggos cannot enforce {what:.200}: {advice}")


def is_public_in_headers(headers: Mapping[str, str]) -> bool:
    """Return whether a request's headers ask for `public-read`. Raises S3Error unless they ask for that or for `private`."""
    canned = headers.get(ACL_HEADER, "").lower()
    if grantees := headers.get(_GRANT_READ):
        if canned:
            raise S3Error(400, "InvalidRequest", f"The request has both {ACL_HEADER} and {_GRANT_READ}: send one of them")
        if grantees.replace('"', "") != f"uri={_ALL_USERS}":
            raise _unsupported(f"a grant to {grantees}")
        return True
    if canned in _OTHERS:
        raise _unsupported(f"the ACL {canned}")
    if canned not in _PRIVATE and canned != PUBLIC_READ:
        raise S3Error(400, "InvalidArgument", f"There is no ACL {canned:.64}: use `private` or `public-read`")
    return canned == PUBLIC_READ


async def is_public_in_request(call: S3Call, owner: str) -> bool:
    """Like `is_public_in_headers`, for a request that may have the ACL in its body instead."""
    try:
        root = await documents.read(call.body, "AccessControlPolicy", *_LEVELS)
        if any(grant.findtext("Permission") not in _PERMISSIONS for grant in root.iter("Grant")):
            raise documents.malformed(f"give each Grant one of the permissions {', '.join(_PERMISSIONS)}")
    # S3 has its own error code for a malformed ACL.
    except S3Error as error:
        if error.code == "MalformedXML":
            raise S3Error(400, "MalformedACLError", error.reason) from None
        raise error from None
    is_in_body = len(root) > 0
    is_in_headers = any(call.headers.get(name) for name in HEADERS)
    if is_in_body == is_in_headers:
        code = "UnexpectedContent" if is_in_body else "MissingSecurityHeader"
        raise S3Error(400, code, "The request needs exactly one ACL: send it either in a header or in the body")
    grants = {
        (grant.findtext("Grantee/URI") or grant.findtext("Grantee/ID") or "another user", grant.findtext("Permission", ""))
        for grant in root.findall("AccessControlList/Grant")
    }
    # Only two grants can be enforced: READ for anyone, and the full control that the owner has anyway.
    if unsupported := grants - {(_ALL_USERS, "READ"), (owner, "FULL_CONTROL")}:
        grantee, permission = min(unsupported)
        raise _unsupported(f"a grant of {permission} to {grantee}")
    return (_ALL_USERS, "READ") in grants or is_public_in_headers(call.headers)


def _grant(kind: str, permission: str, **grantee: str) -> str:
    """Return the XML of one Grant. `kind` is the grantee's type, and `grantee` has the elements that identify the grantee."""
    start = f'<Grantee xmlns:xsi="http://www.w3.org/2001/XMLSchema-instance" xsi:type="{kind}">'
    return element("Grant", f"{start}{fields(**grantee)}</Grantee>", fields(Permission=permission))


def describe(owner: str, is_public: bool) -> HttpResponse:
    """Return the response that holds an ACL."""
    grants = _grant("CanonicalUser", "FULL_CONTROL", ID=owner, DisplayName=owner)
    if is_public:
        grants += _grant("Group", "READ", URI=_ALL_USERS)
    return document("AccessControlPolicy", documents.owner(owner), element("AccessControlList", grants))
