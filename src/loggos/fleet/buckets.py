"""A workload's bucket: the rules for its name and URL, and what the proxies learn about it (docs/decisions/0087)."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from loggos.fleet.postgres.names import ARCHIVE_PREFIX
from loggos.fleet.route_owners import bucket_claims
from loggos.fleet.workloads import BUCKET_NAME
from loggos.node.registrations.state_machine import RegistrationState
from loggos.protocols.service_watch import Replica, ServiceListing

if TYPE_CHECKING:
    from loggos.fleet.tables import FleetTables
    from loggos.node.registrations.state_machine import MembersStateMachine

_PROTOCOL: Final = "webhdfs"  # under which a node publishes the port that also serves S3
_RESERVED: Final = ("fleet", "tables", "user", "webhdfs")
_URL: Final = re.compile(r"https?://[a-z0-9-]{1,63}(?:\.[a-z0-9-]{1,63})*(?::([1-9][0-9]{0,4}))?")


def bucket_problem(name: str) -> str:
    """Return why a workload cannot have this bucket, or ""."""
    if name in _RESERVED or name.startswith(ARCHIVE_PREFIX):
        return f"Loggos itself uses /{name}: choose another bucket"
    if not BUCKET_NAME.fullmatch(name):
        return "a bucket's name has 3 to 63 lower-case letters, digits, '-' and '.': write it like \"shop-uploads\""
    return ""


def preview_bucket_prefix(application: str) -> str:
    """Return the start of the names of a preview's buckets. Those have no '_', so a digest tells `my_shop` from `my-shop`."""
    digest = f"-{hashlib.sha256(application.encode()).hexdigest()[:6]}" if "_" in application else ""
    return f"{application.replace('_', '-')}{digest}."


def is_preview_bucket(application: str, bucket: str) -> bool:
    """Return whether a bucket has the name that a preview's own gets. No grant on files can name those in advance."""
    return "-preview-" in application and bucket.startswith(preview_bucket_prefix(application))


def bucket_url_problem(url: str) -> str:
    """Return why the proxy cannot serve a bucket at this URL, or ""."""
    found = _URL.fullmatch(url)
    if found is None or int(found[1] or 0) >= 1 << 16:
        return 'a bucket\'s URL has only a scheme, a host and perhaps a port: write it like "https://files.example.org"'
    return ""


def s3_servers(members: MembersStateMachine) -> dict[int, Replica]:
    """Return the S3 listeners by node. One that is stopping or lost is silent, and so a last resort."""
    return {
        each.node: Replica(address.at, is_silent=each.state is not RegistrationState.LIVE)
        for each in members.registrations
        for address in each.addresses
        if address.protocol == _PROTOCOL
    }


def bucket_listings(tables: FleetTables, members: MembersStateMachine) -> Iterator[ServiceListing]:
    """Yield a service for each bucket that has a URL. No workload's name contains a colon."""
    hosts: dict[str, set[str]] = {}
    for spec in bucket_claims(tables):
        hosts.setdefault(spec.bucket, set()).add(spec.bucket_host)
    for bucket, names in hosts.items():
        servers = tuple(s3_servers(members).values())
        yield ServiceListing(f"s3:{bucket}", servers, streams_uploads=True, bucket=bucket, bucket_hosts=tuple(sorted(names)))
