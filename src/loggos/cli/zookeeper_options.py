"""Converts --cluster and --auth for kazoo, in the commands that open a ZooKeeper session."""

from __future__ import annotations

import os

from loggos.base.errors import ConfigError
from loggos.client.resolver.probe import parse_cluster
from loggos.client.znodes import check_path


def connection_string(cluster: str) -> str:
    """Return a value of --cluster in the strict form that kazoo parses. Raises ConfigError if it is invalid."""
    addresses = parse_cluster(cluster)
    _, slash, chroot = cluster.partition("/")
    if slash:
        check_path(slash + chroot)
    return ",".join(addresses) + slash + chroot


def digest_auth(auth: str) -> list[tuple[str, str]]:
    """Return a value of --auth as kazoo's credentials. Raises ConfigError if it is invalid."""
    if auth and ":" not in auth:
        raise ConfigError("--auth is not USER:PASSWORD")
    if os.fsencode(auth).decode("utf-8", "replace") != auth:  # kazoo's connection thread would die of it
        raise ConfigError("--auth is not valid UTF-8")
    return [("digest", auth)] if auth else []
