"""Decides whether an S3 request is virtual-hosted (BUCKET.ENDPOINT/KEY) or path-style (ENDPOINT/BUCKET/KEY).

The request itself does not say which it is. The cluster's *own names* are IP addresses, `localhost`, and the host names in the
node's configuration. A request to an own name, or to a name without a dot, is path-style. Any other host name is split into a
possible bucket and an endpoint, and each such reading is a `Suspect`.

If the endpoint is an own name, the request is virtual-hosted. The exceptions are `localhost` and a bare domain such as
`example.org`, whose subdomains clients also use in path style, as with `store.localhost`. There the bucket must exist, or the
request must make no sense in path style.

If the endpoint is not an own name, the request is path-style. But it is rejected if the host name begins with an existing bucket
and the path begins with another name, because either reading could change the wrong bucket.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from loggos.files.objects.keys import is_bucket_name
from loggos.files.s3.call import S3Call
from loggos.files.s3.errors import S3Error
from loggos.node.config import parse_ip

# The query parameters that ListBuckets can have.
_OF_LIST_BUCKETS: Final = frozenset(
    ("prefix", "continuation-token", "max-buckets", "bucket-region", "x-id", "AWSAccessKeyId", "Signature", "Expires")
)
_HOST_CHARS_MAX: Final = 260  # a DNS name and a port
_CACHED_MAX: Final = 256  # host names, of which a cluster has few


def fits_path_style(call: S3Call) -> bool:
    """Return whether a request that was parsed in path style can have been meant that way."""
    if not call.bucket:
        return call.request.method in ("GET", "OPTIONS") and _OF_LIST_BUCKETS.issuperset(call.parameters)
    # An SDK's upload needs a key. If its path has only one part, that part is the key, and the bucket is in the host name.
    is_upload = "x-amz-sdk-checksum-algorithm" in call.headers and call.parameters.keys() <= {"x-id"}
    return is_bucket_name(call.bucket) and (bool(call.key) or not is_upload)


class Suspect(NamedTuple):
    """One way to split the host name `host` into a `bucket` and an `endpoint`. `is_own` if that endpoint names this cluster."""

    host: str
    bucket: str
    endpoint: str
    is_own: bool

    def is_confirmed(self, path_bucket: str, exists: Callable[[str], bool]) -> bool:
        """Return whether a request whose path begins with `path_bucket` names its bucket in the host name."""
        if not self.is_own:
            return path_bucket != self.bucket and exists(self.bucket)
        is_bare_domain = self.endpoint.count(".") == 1  # such as example.org
        has_other_hosts = self.endpoint == "localhost" or is_bare_domain
        return not has_other_hosts or exists(self.bucket)

    def error(self) -> S3Error:
        """Return the error for a request that is rejected because its host name may or may not name a bucket."""
        endpoint = "" if self.is_own or not self.endpoint else f"add {self.endpoint} to http_names, or "
        reason = (
            f"The host name {self.host} may name the bucket {self.bucket}. If it does, {endpoint}use path-style addressing with "
            "the endpoint's own name. If it is that name, add it to http_names in the nodes' configuration"
        )
        return S3Error(400, "InvalidRequest", reason)


class VirtualHosts:
    """Finds the buckets that a host name may name. `names` are the cluster's own host names."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = {"localhost", *(name.lower().removesuffix(".") for name in names)} - {""}
        self._suspects = lru_cache(_CACHED_MAX)(lambda host: tuple(self._split(host)))

    def suspects(self, headers: Mapping[str, str]) -> tuple[Suspect, ...]:
        """Return the readings of a request's host name that name a bucket."""
        return self._suspects(headers.get("host", "")[:_HOST_CHARS_MAX])

    def below_own_name(self, headers: Mapping[str, str]) -> Suspect | None:
        """Return the reading whose endpoint is one of the cluster's own names, or None.

        A request that came through Loggos's reverse proxy, as its Via header shows, gets None, because the proxy routes by path.
        """
        for suspect in self.suspects(headers):
            if suspect.is_own and not headers.get("via", "").endswith(" loggos"):
                return suspect
        return None

    def _split(self, host: str) -> Iterator[Suspect]:
        """Yield a reading for each run of leading labels that is a valid bucket name. A bucket's name may contain dots."""
        name = host.lower().partition(":")[0].removesuffix(".")
        if "." not in name or self._is_own(name):
            return
        labels = name.split(".")
        for count in range(1, len(labels) + 1):
            bucket = ".".join(labels[:count])
            if is_bucket_name(bucket):
                endpoint = ".".join(labels[count:])
                yield Suspect(name, bucket, endpoint, self._is_own(endpoint))

    def _is_own(self, name: str) -> bool:
        return name in self._names or parse_ip(name) is not None
