"""Sets, lists and removes quotas, by the same znodes as zkCli's setquota, listquota and delquota.

Each function takes a connected kazoo client without a chroot, such as `cluster.kazoo`. A missing right, a concurrent change or a
lost connection raises kazoo's own exception.
"""

from __future__ import annotations

import posixpath
from contextlib import suppress
from pathlib import PurePosixPath
from typing import NamedTuple

from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError, NoNodeError, NotEmptyError

from loggos.base.errors import ClientError, ConfigError
from loggos.client.znodes import check_path, in_tree_order, walk
from loggos.protocols.znode_quota import (
    LIMITS_ZNODE,
    QUOTA_ROOT,
    STATS_ZNODE,
    QuotaLimits,
    can_have_quota,
    encode_limits,
    encode_usage,
    parse_limits,
    parse_usage,
)


class QuotaStatus(NamedTuple):
    """The limits and the usage of one path. A field is None if the znode that holds it is malformed."""

    path: str
    limits: QuotaLimits | None
    znodes: int | None
    data_bytes: int | None


def set_quota(client: KazooClient, path: str, **limits: int | None) -> QuotaStatus:
    """Change the given fields of `QuotaLimits` for the existing znode `path`. None or -1 removes a limit.

    Raises ClientError if a path above or below has a quota, because only the nearest quota limits a znode.
    """
    path = _normalized(client, path)
    if not can_have_quota(path):
        raise ConfigError(f"{path} cannot have a quota: name a znode below the root and outside /zookeeper")
    try:
        data, stat = client.get(QUOTA_ROOT + path + LIMITS_ZNODE)
    except NoNodeError:
        _check_can_add(client, path)
        client.create(QUOTA_ROOT + path + LIMITS_ZNODE, encode_limits(QuotaLimits(**limits)), makepath=True)
    else:
        changed = (parse_limits(data) or QuotaLimits())._replace(**limits)
        client.set(QUOTA_ROOT + path + LIMITS_ZNODE, encode_limits(changed), stat.version)
    if not client.exists(QUOTA_ROOT + path + STATS_ZNODE):
        client.create(QUOTA_ROOT + path + STATS_ZNODE, encode_usage(0, 0))
    return _status(client, path)


def list_quotas(client: KazooClient, path: str = "/") -> list[QuotaStatus]:
    """Return the quotas above, at and below `path`, parents first."""
    found: list[QuotaStatus] = []
    for each in _related_paths(client, _normalized(client, path)):
        with suppress(NoNodeError):  # it is being set or removed
            found.append(_status(client, each))
    return found


def remove_quota(client: KazooClient, path: str) -> bool:
    """Remove the quota of `path`, and return whether it had one."""
    directory = QUOTA_ROOT + _normalized(client, path).rstrip("/")
    present = [directory + name for name in (LIMITS_ZNODE, STATS_ZNODE) if client.exists(directory + name)]
    for each in present:
        client.delete(each)
    with suppress(NotEmptyError, NoNodeError, NoAuthError):  # the znodes above may be in use, or belong to another user
        while present and directory != QUOTA_ROOT:
            client.delete(directory)
            directory = posixpath.dirname(directory)
    return bool(present)


def _normalized(client: KazooClient, path: str) -> str:
    check_path(path)
    if client.chroot:
        raise ConfigError(f"{QUOTA_ROOT} is outside the chroot {client.chroot}: connect without it, and give the whole path")
    return "/" + "/".join(filter(None, path.split("/")))


def _check_can_add(client: KazooClient, path: str) -> None:
    if client.exists(path) is None:
        raise NoNodeError(path)
    if others := _related_paths(client, path):
        raise ClientError(f"cannot set a quota on {path}: {others[0]} has one, and quotas do not nest. Remove that one first")


def _related_paths(client: KazooClient, path: str) -> list[str]:
    """Return the paths above, at and below `path` that have a limits znode which the client may see."""
    found: list[str] = []
    for parent in reversed(PurePosixPath(path).parents[:-1]):
        with suppress(NoAuthError):
            if client.exists(f"{QUOTA_ROOT}{parent}{LIMITS_ZNODE}"):
                found.append(str(parent))
    with suppress(NoNodeError):
        subtree = in_tree_order(walk(client, QUOTA_ROOT + path.rstrip("/")))
        below = [each for each, _, _ in subtree if each.endswith(LIMITS_ZNODE)]
        found += [each.removeprefix(QUOTA_ROOT).removesuffix(LIMITS_ZNODE) for each in below]
    return list(filter(can_have_quota, found))


def _status(client: KazooClient, path: str) -> QuotaStatus:
    limits, _ = client.get(QUOTA_ROOT + path + LIMITS_ZNODE)
    usage, _ = client.get(QUOTA_ROOT + path + STATS_ZNODE)
    return QuotaStatus(path, parse_limits(limits), *parse_usage(usage))
