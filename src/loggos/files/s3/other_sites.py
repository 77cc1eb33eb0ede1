"""Protects the S3 server of a cluster without authentication against cross-site requests from web pages.

On such a cluster no signature is checked, so any page could write a presigned URL of its own. The decision therefore rests on
headers that only the browser sets: Origin, Referer and Sec-Fetch-*. A page can withhold its Referer, but not forge it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from loggos.files.s3 import cors
from loggos.files.s3.call import S3Call
from loggos.files.s3.copy_operations import SOURCE

ADVICE: Final = "open the page under the same host name as S3, allow its site in the bucket's CORS rules, or secure the cluster"
# The scheme, host and port at the start of a URL.
_SITE: Final = re.compile(r"https?://[^/?#]*")
# A loopback host, with an optional scheme and port: localhost or a subdomain of it, 127.x.x.x, or [::1].
_LOCAL: Final = re.compile(r"(?:https?://)?(?:(?:[a-z0-9-]+\.)*localhost|127(?:\.[0-9]{1,3}){3}|\[::1\])(?::[0-9]+)?")


def _is_from_developer(headers: Mapping[str, str], site: str) -> bool:
    """Return whether the page is on the browser's own machine, or a person has opened a link, which no page can read.

    `site` is the page's origin, or "" if the browser has sent neither Origin nor Referer.
    """
    if site:
        return _LOCAL.fullmatch(site) is not None
    if headers.get("sec-fetch-site") == "same-site" and _LOCAL.fullmatch(headers.get("host", "")):
        # A page on the same site as a loopback host is local too. Pages of Django come here, since they withhold the Referer.
        return True
    is_navigation = headers.get("sec-fetch-dest") == "document"
    is_by_user = headers.get("sec-fetch-user") == "?1"
    return is_navigation and is_by_user


async def is_admitted(call: S3Call) -> bool:
    """Return whether a request from another site's page may proceed.

    Only a request for a single object can, and not a listing, a copy or a request about an ACL. It must be a developer's
    download, or be allowed by the bucket's CORS rules.
    """
    if not call.key or SOURCE in call.headers or "acl" in call.parameters:
        return False
    headers = call.request.headers
    referring = _SITE.match(headers.get("referer", ""))
    site = headers.get("origin", referring[0] if referring else "")
    if call.request.method in ("GET", "HEAD") and _is_from_developer(headers, site):
        return True
    await call.store.files.read_barrier()
    return bool(cors.allowing_headers(call.store.cors(call.bucket), call.request.method, {"origin": site}))
