"""Sets and deletes znodes only if they are still as a user has seen them.

A znode's version cannot show that: it starts at 0 again when the znode is deleted and created again, and ignores its ACL. An
*ETag* is a digest of the mzxid and the ACL version of a znode, or of each znode of a subtree. A change reads the znodes again,
compares their ETag, and sends one multi in which the server compares the same numbers (protocols/znode_check.py). So the change
is atomic, and applies to nothing that has changed in between.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final, NamedTuple

from kazoo.client import KazooClient
from kazoo.exceptions import BadVersionError, MarshallingError, NoNodeError, NotEmptyError
from kazoo.protocol.paths import _prefix_root
from kazoo.protocol.serialization import int_struct, long_struct, write_string

from loggos.base.errors import ClientError
from loggos.client.errors import VersionChanged
from loggos.client.znodes import first_failure, in_tree_order, walk
from loggos.protocols.znode_check import CHECK_UNCHANGED, CHECK_UNCHANGED_LEVEL

SUBTREE_ZNODES_MAX: Final = 1_000  # so that one multi deletes them, if their paths have up to 500 bytes
_ETAG_BYTES: Final = 8


class CheckUnchanged(NamedTuple):
    """The operation of protocols/znode_check.py, for the list `operations` of a kazoo transaction."""

    path: str
    mzxid: int
    aversion: int
    type: int = CHECK_UNCHANGED

    def serialize(self) -> bytes:
        """Return the request's body."""
        return bytes(write_string(self.path) + long_struct.pack(self.mzxid) + int_struct.pack(self.aversion))


def etag_of(stats: Iterable[Any]) -> str:
    """Return the ETag of a znode, given its Stat, or of a subtree, given the Stats as `in_tree_order` sorts them."""
    numbers = " ".join(f"{stat.mzxid}.{stat.aversion}" for stat in stats)
    return hashlib.blake2b(numbers.encode(), digest_size=_ETAG_BYTES).hexdigest()


def read_subtree(client: KazooClient, root: str, timeout_s: float | None = None) -> dict[str, Any]:
    """Return the Stat of each znode of a subtree, parents first. Raises ClientError if it cannot be deleted at once."""
    client.sync_async(root).get(timeout=timeout_s)
    found = islice(walk(client, root, timeout_s=timeout_s), SUBTREE_ZNODES_MAX + 1)
    stats = {path: stat for path, _, stat in in_tree_order(found)}
    advice = "`loggos znode rm --recursive` without --if-match deletes znodes one by one"
    if len(stats) > SUBTREE_ZNODES_MAX:
        raise ClientError(f"cannot delete {root} at once, because its subtree has over {SUBTREE_ZNODES_MAX:,} znodes: {advice}")
    if hidden := next((path for path, stat in stats.items() if stat is None), ""):
        raise ClientError(f"cannot delete {root} at once, because you may not read {hidden}: {advice}")
    return stats


def require_etag(path: str, stats: Iterable[Any], etag: str) -> None:
    """Raise VersionChanged unless the Stats of the znode or subtree at `path` have this ETag."""
    if etag_of(stats) != etag:
        raise _changed_error(path)


def set_if_match(client: KazooClient, path: str, data: bytes, etag: str, timeout_s: float | None = None) -> Any:
    """Replace a znode's value, and return its new Stat. Raises VersionChanged unless the znode has this ETag."""
    transaction = _guarded(client, _read_znode(client, path, timeout_s), etag)
    transaction.set_data(path, data)
    return _commit(transaction, path, timeout_s)[-1]


def delete_if_match(client: KazooClient, path: str, etag: str, *, recursive: bool, timeout_s: float | None = None) -> int:
    """Delete a znode, or its whole subtree, and return the number of znodes. Raises VersionChanged unless it has this ETag."""
    stats = (read_subtree if recursive else _read_znode)(client, path, timeout_s)
    transaction = _guarded(client, stats, etag)
    if stats[path].numChildren and not recursive:
        raise NotEmptyError
    for each in reversed(stats):
        transaction.delete(each)
    _commit(transaction, path, timeout_s)
    return len(stats)


def _read_znode(client: KazooClient, path: str, timeout_s: float | None) -> dict[str, Any]:
    client.sync_async(path).get(timeout=timeout_s)
    stat = client.exists_async(path).get(timeout=timeout_s)
    if stat is None:
        raise NoNodeError
    return {path: stat}


def _guarded(client: KazooClient, stats: dict[str, Any], etag: str) -> Any:
    """Return a kazoo transaction that fails if one of these znodes changes. Raises VersionChanged if one has already."""
    require_etag(next(iter(stats)), stats.values(), etag)
    transaction = client.transaction()
    for path, stat in stats.items():
        transaction.operations.append(CheckUnchanged(_prefix_root(client.chroot, path), stat.mzxid, stat.aversion))
    return transaction


def _commit(transaction: Any, path: str, timeout_s: float | None) -> Sequence[Any]:
    try:
        results: list[Any] = transaction.commit_async().get(timeout=timeout_s)
    except MarshallingError:
        needed = f"that needs Loggos with feature level {CHECK_UNCHANGED_LEVEL} on all nodes"
        advice = "Until then, use `loggos znode set` or `loggos znode rm` with --version"
        raise ClientError(f"the server cannot check that {path} is unchanged: {needed}. {advice}") from None
    failed = first_failure(results)
    if failed is None:
        return results
    _, error = failed
    raise _changed_error(path) if isinstance(error, BadVersionError | NoNodeError | NotEmptyError) else error


def _changed_error(path: str) -> VersionChanged:
    return VersionChanged(f"nothing was written, because {path} was changed meanwhile, or created again: look at it once more")
