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
from loggos.files.namespace import acls, checks, object_names, paths
from loggos.files.namespace.inodes import Directory, File, Inode, name_prefix
from loggos.files.objects import keys
from loggos.files.objects.key_order import entries_in_key_order, entries_named
from loggos.files.objects.store import ObjectInfo, ObjectStore
from loggos.files.path_grants import ListingFilter, PathGrants
from loggos.files.state_machine import FilesStateMachine

_LIST: Final = checks.READ | checks.EXECUTE
_SHOW_ALL: Final = ListingFilter(frozenset(), is_allowlist=False)
_HIGHEST: Final = b"\xff"  # above every byte of UTF-8
_CONTENT: Final = name_prefix(object_names.OBJECT)
_CONTENT_SUFFIX: Final = f"/{object_names.OBJECT}"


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
            if (shown := self._shown(key, node, group)) is None:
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
                self._objects.append(ObjectInfo(bucket, key, shown))
        return Page(self._objects, self._prefixes, None) if steps else None

    def _shown(self, key: str, node: Inode, group: str) -> Inode | None:
        """Return the inode for which the key or its common prefix `group` is listed, or None.

        A directory without files proves no common prefix, so the listing continues to search it for a marker.
        """
        if object_names.STEM in key and (_is_temporary(key) or self._is_content(key)):
            return None
        if isinstance(node, Directory) and node.files:
            if group:
                return node
            content = self._tree.seek(node, _CONTENT).node
            if isinstance(content, File) and self._may_list(node):
                node = content
        return node if self._state.is_object(node) else None

    def _is_content(self, key: str) -> bool:
        """Return whether this names the file of a key that ends with a slash, which is listed with its directory."""
        return key.endswith(_CONTENT_SUFFIX) and self._state.resolve(self._by, f"/{self._query.bucket}/{key}").node is None

    def _may_list(self, directory: Inode) -> bool:
        return self._by.is_super or acls.allows(directory, self._by, _LIST)

    def _candidates(self) -> Iterator[tuple[str, Inode]]:
        """Yield the key and inode of each file and directory that has the prefix and is not below the floor."""
        bucket = self._query.bucket
        parent, slash, stem = self._query.prefix.rpartition("/")
        base = parent + slash
        if (base and keys.key_problem(base)) or keys.has_illegal_character(stem):
            return
        path = object_names.tree_path(f"/{bucket}/{base}")
        if self._grants is not None and not self._grants.may_see(path):
            return
        self._state.resolve(self._by, f"/{bucket}/{base}")  # checks the bucket and the ancestors' permissions
        directory = self._tree.resolve(paths.split(path)).node
        if isinstance(directory, Directory):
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
            if is_open and self._may_list(node):
                assert isinstance(node, Directory)
                yield from self._below(node, key, b"")

    def _children(self, directory: Directory, base: bytes, stem: bytes) -> Iterable[tuple[bytes, Inode]]:
        """Return the children that the caller's grants show, in order. Those that they hide cost no more than the grants do."""
        tree = self._tree
        shown = _SHOW_ALL
        if self._grants is not None:
            shown = self._grants.listing_filter(object_names.tree_path(f"/{self._query.bucket}/{base.decode()}"))
        names = shown.names | {""} if object_names.EMPTY in shown.names else shown.names
        if shown.is_allowlist:
            found = sorted([item for name in names for item in entries_named(tree, directory, name.encode())])
            return [(name, tree.inode_of(entry)) for name, entry in found if name.startswith(stem)]

        def floor() -> bytes:
            if self._floor.startswith(base):
                return self._floor[len(base) :]
            return b"" if self._floor < base else _HIGHEST

        entries = entries_in_key_order(tree, directory, stem, floor)
        return ((name, tree.inode_of(entry)) for name, entry in entries if name.decode().removesuffix("/") not in names)


def _is_temporary(key: str) -> bool:
    return "._COPYING_" in key and keys.is_temporary(key.removesuffix("/").rpartition("/")[2])
