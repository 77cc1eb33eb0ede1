"""Recognises a request that names its bucket in the host name.

Such a request looks exactly like a path-style one to another host name. An address, a name without a dot and a name in the node's
configuration are path-style. For any other name:

- Below an address or a name in the configuration, it names a bucket. Below `localhost` or a domain such as `example.org`, clients
  also use path style, as with `store.localhost`. There the bucket must exist, or the request must make no sense in path style.
- If it begins with the name of a bucket, and the path begins with another name, the request is rejected. Either reading could
  change the wrong bucket.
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
        """Return the error for such a request."""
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
        """Return the reading whose endpoint is a name of this cluster. The proxy routes by path, so its requests have none."""
        for suspect in self.suspects(headers):
            if suspect.is_own and not headers.get("via", "").endswith(" loggos"):
                return suspect
        return None

    def _split(self, host: str) -> Iterator[Suspect]:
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
