"""Lists a bucket's keys in S3's order, with any prefix and delimiter.

A listing's only state is its floor, the lowest key that it may still return. Returning a common prefix raises the floor above
all keys with that prefix, which are never read. After each slice of work the listing yields to the event loop and seeks again
from the root, so a key that exists throughout is listed exactly once, however the tree changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from loggos.files.commands import Caller
from loggos.files.limits import LISTING_ENTRIES, LISTING_HIDDEN_MAX, SLICE_ITEMS
from loggos.files.namespace import acls, checks
from loggos.files.namespace.inodes import Directory, Inode
from loggos.files.objects import keys
from loggos.files.objects.key_order import entries_in_key_order
from loggos.files.objects.store import ObjectInfo, ObjectStore
from loggos.files.path_grants import ListingFilter, PathGrants
from loggos.files.state_machine import FilesStateMachine

_LIST: Final = checks.READ | checks.EXECUTE
_SHOW_ALL: Final = ListingFilter(frozenset(), is_allowlist=False)
_HIGHEST: Final = b"\xff"  # above every byte of UTF-8


class Page(NamedTuple):
    """A page of a listing. `next_after` is the key to continue after, or None at the end."""

    objects: list[ObjectInfo]
    prefixes: list[str]
    next_after: str | None


class Query(NamedTuple):
    """What a client asks of one page of a listing."""

    bucket: str
    prefix: str = ""
    delimiter: str = ""
    after: str = ""
    limit: int = LISTING_ENTRIES


def common_prefix(key: str, prefix: str, delimiter: str) -> str:
    """Return the key up to and including the first delimiter after `prefix`, or "" if there is none."""
    at = key.find(delimiter, len(prefix)) if delimiter and key.startswith(prefix) else -1
    return "" if at < 0 else key[: at + len(delimiter)]


async def list_objects(
    store: ObjectStore,
    by: Caller,
    grants: PathGrants | None,
    bucket: str,
    prefix: str = "",
    delimiter: str = "",
    after: str = "",
    limit: int = LISTING_ENTRIES,
) -> Page:
    """Return up to `limit` objects and common prefixes above `after` that the caller may see. Raises FilesError."""
    await store.bucket(by, bucket)
    listing = Listing(store.files.machine, by, grants, Query(bucket, prefix, delimiter, after, limit))
    while (page := listing.advance()) is None:  # noqa: ASYNC110  # yields between slices of work
        await asyncio.sleep(0)
    return page


class Listing:
    """Builds one page in slices, between which the namespace may change."""

    def __init__(self, machine: FilesStateMachine, by: Caller, grants: PathGrants | None, query: Query) -> None:
        self._tree = machine.tree
        self._state = machine.objects
        self._by = by
        self._grants = grants
        self._query = query
        self._objects: list[ObjectInfo] = []
        self._prefixes: list[str] = []
        self._last = query.after
        self._hidden = 0
        group = common_prefix(query.after, query.prefix, query.delimiter)
        self._floor = (group or query.after).encode(errors="surrogatepass") + (_HIGHEST if group else b"\0")

    def advance(self, steps: int = SLICE_ITEMS) -> Page | None:
        """Read up to `steps` entries, and return the page if it is complete. Raises FilesError."""
        bucket, prefix, delimiter, _, limit = self._query
        for key, node in islice(self._candidates() if limit else (), steps):
            steps -= 1
            self._floor = key.encode() + b"\0"
            group = common_prefix(key, prefix, delimiter)
            if not self._is_shown(key, node, group):
                self._hidden += 1
                # Continuing after a key inside a common prefix would skip that prefix.
                if self._hidden >= LISTING_HIDDEN_MAX and not group:
                    return Page(self._objects, self._prefixes, key)
                continue
            if len(self._objects) + len(self._prefixes) == limit:
                return Page(self._objects, self._prefixes, self._last)
            self._last = group or key
            if group:
                self._prefixes.append(group)
                self._floor = group.encode() + _HIGHEST
            else:
                self._objects.append(ObjectInfo(bucket, key, node))
        return Page(self._objects, self._prefixes, None) if steps else None

    def _is_shown(self, key: str, node: Inode, group: str) -> bool:
        if _is_temporary(key):
            return False
        return (bool(group) and isinstance(node, Directory)) or self._state.is_object(node)

    def _candidates(self) -> Iterator[tuple[str, Inode]]:
        """Yield the key and inode of each file and directory that has the prefix and is not below the floor."""
        bucket = self._query.bucket
        parent, slash, stem = self._query.prefix.rpartition("/")
        base = parent + slash
        if (base and keys.key_problem(base)) or keys.has_illegal_character(stem):
            return
        path = f"/{bucket}/{base}"[:-1]
        if self._grants is not None and not self._grants.may_see(path):
            return
        if isinstance(directory := self._state.resolve(self._by, path).node, Directory):
            checks.check_access(self._by, directory, path, _LIST)
            if not stem and base.encode() >= self._floor:
                yield base, directory
            yield from self._below(directory, base.encode(), stem.encode())

    def _below(self, directory: Directory, base: bytes, stem: bytes) -> Iterator[tuple[str, Inode]]:
        for name, node in self._children(directory, base, stem):
            key = base + name
            if key >= self._floor:
                yield key.decode(), node
            is_open = isinstance(node, Directory) and key + _HIGHEST > self._floor and not _is_temporary(name.decode())
            if is_open and (self._by.is_super or acls.allows(node, self._by, _LIST)):
                assert isinstance(node, Directory)
                yield from self._below(node, key, b"")

    def _children(self, directory: Directory, base: bytes, stem: bytes) -> Iterable[tuple[bytes, Inode]]:
        """Return the children that the caller's grants show, in order. Those that they hide cost no more than the grants do."""
        tree = self._tree
        shown = _SHOW_ALL if self._grants is None else self._grants.listing_filter(f"/{self._query.bucket}/{base.decode()}"[:-1])
        if shown.is_allowlist:
            found = [(name.encode(), tree.resolve([name], directory.key).node) for name in shown.names]
            named = [(name, node) for name, node in found if node is not None and name.startswith(stem)]
            return sorted([(name + b"/" if isinstance(node, Directory) else name, node) for name, node in named])

        def floor() -> bytes:
            if self._floor.startswith(base):
                return self._floor[len(base) :]
            return b"" if self._floor < base else _HIGHEST

        entries = entries_in_key_order(tree, directory, stem, floor)
        return ((name, tree.inode_of(entry)) for name, entry in entries if name.decode().removesuffix("/") not in shown.names)


def _is_temporary(key: str) -> bool:
    return "._COPYING_" in key and keys.is_temporary(key.removesuffix("/").rpartition("/")[2])
