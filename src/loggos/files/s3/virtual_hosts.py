"""Recognises a request that names its bucket in the host name, as BUCKET.ENDPOINT. Loggos addresses buckets only by path.

Such a request looks exactly like a path-style one to another host name, so the first part of its key would be taken for the
bucket. It is rejected if its host name splits into a bucket's name and an endpoint with two of these three signs:

- The endpoint is a name of this cluster, or `localhost`.
- The endpoint is a host, such as s3.example.org, and not a domain, such as example.org, whose hosts may have any name.
- The bucket exists. Unless the endpoint is a name of this cluster, this counts only if the path begins with another name.

A name in the node's configuration never names a bucket.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from loggos.files.objects.keys import is_bucket_name
from loggos.files.s3.errors import S3Error
from loggos.node.config import parse_ip

USE_PATH_STYLE: Final = 'set the client to path-style addressing (forcePathStyle, UsePathStyle or addressing_style = "path")'
_PRIVATE_DOMAINS: Final = ("localhost", "local", "internal")
_HOST_CHARS_MAX: Final = 260  # a DNS name and a port
_CACHED_MAX: Final = 256  # host names, of which a cluster has few


class Suspect(NamedTuple):
    """A reading of the host name `host` as `bucket` and an endpoint, with what is known of that endpoint."""

    host: str
    bucket: str
    is_own: bool
    is_host: bool

    def is_confirmed(self, path_bucket: str, exists: Callable[[str], bool]) -> bool:
        """Return whether a request whose path begins with `path_bucket` names its bucket in the host name."""
        if self.is_own:
            return self.is_host or exists(self.bucket)
        return path_bucket != self.bucket and exists(self.bucket)

    def error(self) -> S3Error:
        """Return the error for such a request."""
        reason = (
            f"The host name {self.host} names the bucket {self.bucket}, but Loggos does not support virtual-hosted-style "
            f"requests: {USE_PATH_STYLE}. If that is the endpoint's own name, add it to http_names in the nodes' configuration"
        )
        return S3Error(400, "InvalidRequest", reason)


class VirtualHosts:
    """Finds the buckets that a host name may name. `names` are the cluster's own host names."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = {"localhost", *(name.lower().removesuffix(".") for name in names)}
        self._suspects = lru_cache(_CACHED_MAX)(lambda host: tuple(self._split(host)))

    def suspects(self, headers: Mapping[str, str]) -> tuple[Suspect, ...]:
        """Return the readings of a request's host name whose endpoint has at least one of the signs."""
        if headers.get("via", "").endswith(" loggos"):  # The fleet's proxy forwards only the path /BUCKET of a `bucket_url`.
            return ()
        return self._suspects(headers.get("host", "")[:_HOST_CHARS_MAX])

    def _split(self, host: str) -> Iterator[Suspect]:
        name = host.lower().partition(":")[0].removesuffix(".")
        if name in self._names or parse_ip(name) is not None:
            return
        labels = name.split(".")
        for count in range(1, len(labels)):
            bucket = ".".join(labels[:count])
            endpoint = ".".join(labels[count:])
            is_own = endpoint in self._names or parse_ip(endpoint) is not None
            is_host = _is_host(labels[count:], is_own)
            if is_bucket_name(bucket) and (is_own or is_host):
                yield Suspect(name, bucket, is_own, is_host)


def _is_host(labels: list[str], is_own: bool) -> bool:
    if labels[-1] in _PRIVATE_DOMAINS:
        return len(labels) > 1
    return len(labels) > 2 or (is_own and len(labels) == 1)
