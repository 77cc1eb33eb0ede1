"""Decides what one user's grants allow on paths. HDFS permissions are checked separately, and must allow the operation too.

A path inside a snapshot has two names: its own, and the one that it has in the live tree. The grants on both apply, so a snapshot
is no way around a deny. Neither is the reserved name of an S3 object: the denies on its plain path apply to it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from loggos.files.maintenance import trash
from loggos.files.namespace import object_names, paths
from loggos.security.grants import Grant, Operation, Principal, ResourceType, user_subject


class ListingFilter(NamedTuple):
    """A filter that hides directory entries from a user: it shows only `names` if `is_allowlist`, and otherwise all but those."""

    names: frozenset[str]
    is_allowlist: bool


class MissingRight(NamedTuple):
    """The result of a failed authorization check: a right on `path` that the user lacks.

    `needs` is the text that completes "the user needs ..." in the error message.
    """

    needs: str
    path: str
    operation: str = ""  # for `loggos grant --op`, or "" if no grant would help


def _names_of(path: str) -> tuple[str, ...]:
    """Return the path and, if it is inside a snapshot, also the path without `.snapshot/NAME`."""
    if paths.SNAPSHOTS not in path:  # which saves splitting almost every path
        return (path,)
    parts = paths.split(path)
    if paths.SNAPSHOTS not in parts:
        return (path,)
    at = parts.index(paths.SNAPSHOTS)
    return path, paths.join(parts[:at] + parts[at + 2 :])


class PathGrants:
    """Decides what a user who is not an administrator may do with each file path, from that user's allow and deny grants.

    A user who may delete anything also gets full rights on its own trash directory, because clients delete by moving there.
    """

    def __init__(self, principal: Principal) -> None:
        grants = [grant for grant in principal.grants if grant.resource is ResourceType.FILE]
        if any(not grant.is_deny and grant.applies_to(Operation.DELETE) for grant in grants):
            own_trash = trash.root(principal.name)
            grants.append(Grant(user_subject(principal.name), ResourceType.FILE, own_trash, Operation.ALL, is_prefix=True))
        self._by_path: dict[str, list[Grant]] = {}
        for grant in grants:
            self._by_path.setdefault(grant.name, []).append(grant)

    def _covering(self, path: str) -> Iterator[Grant]:
        """Yield the user's grants that apply to `path`: those on the path itself, and those on an ancestor's whole subtree."""
        for name in _names_of(path):
            yield from self._by_path.get(name, ())
            if name.endswith(object_names.OBJECT):
                yield from (grant for grant in self._by_path.get(object_names.plain_path(name), ()) if grant.is_deny)
            while name != "/":
                name = paths.parent(name)
                yield from (grant for grant in self._by_path.get(name, ()) if grant.is_prefix)

    def _below(self, path: str) -> Iterator[Grant]:
        """Yield the grants on the path's descendants."""
        for name in _names_of(path):
            for granted, grants in self._by_path.items():
                if granted != name and paths.is_within(granted, name):
                    yield from grants

    def allows(self, operation: Operation, path: str) -> bool:
        """Return whether a grant allows the operation on the path, and none denies it."""
        denies = [grant.is_deny for grant in self._covering(path) if grant.applies_to(operation)]
        return bool(denies) and not any(denies)

    def denies(self, operation: Operation, path: str) -> bool:
        """Return whether a deny grant forbids the operation on the path."""
        return any(grant.is_deny and grant.applies_to(operation) for grant in self._covering(path))

    def allows_tree(self, operation: Operation, path: str) -> bool:
        """Return whether the operation is allowed on the path and on everything that could be below it."""
        return (
            self.allows(operation, path)
            and any(grant.is_prefix and grant.applies_to(operation) for grant in self._covering(path))
            and not any(grant.is_deny and grant.applies_to(operation) for grant in self._below(path))
        )

    def allows_part_of_tree(self, operation: Operation, path: str) -> bool:
        """Return whether the user's grants may allow `operation` on `path` or on anything below it. Only False is certain."""
        covering = [grant for grant in self._covering(path) if grant.applies_to(operation)]
        if any(grant.is_deny and grant.is_prefix for grant in covering):
            return False
        return any(not grant.is_deny and grant.applies_to(operation) for grant in (*covering, *self._below(path)))

    def leads_to(self, operation: Operation, path: str) -> bool:
        """Return whether the operation is not denied on the path, and a grant allows it there or somewhere below."""
        denies = [grant.is_deny for grant in self._covering(path) if grant.applies_to(operation)]
        if denies:
            return not any(denies)
        return any(not grant.is_deny and grant.applies_to(operation) for grant in self._below(path))

    def may_see(self, path: str) -> bool:
        """Return whether the user may know of the path: it has any grant on it or below it, and DESCRIBE is not denied."""
        covering = list(self._covering(path))
        if any(grant.is_deny and grant.applies_to(Operation.DESCRIBE) for grant in covering):
            return False
        return any(not grant.is_deny for grant in covering) or any(not grant.is_deny for grant in self._below(path))

    def missing(self, operation: Operation, path: str) -> Iterator[MissingRight]:
        """Yield a missing right unless the operation is allowed on the path."""
        if not self.allows(operation, path):
            yield MissingRight(f"the right {operation.name} on {path}", path, operation.name)

    def missing_to_see(self, path: str) -> Iterator[MissingRight]:
        """Yield a missing right unless the user may see the path.

        Clients ask for the status before they read or write, so a grant of DESCRIBE alone would only lead to the next denial.
        """
        if self.may_see(path):
            return
        if self.denies(Operation.DESCRIBE, path):
            yield MissingRight(f"the right DESCRIBE on {path}", path, "describe")
        else:
            yield MissingRight(f"the right to read or write {path} (`--op read` or `--op write`)", path, "read,write")

    def escaped_deny(self, source: str, target: str) -> Grant | None:
        """Return a deny grant that would stop applying to some file if `source` were renamed to `target`, or None."""
        kept = {grant for grant in self._covering(target) if grant.is_prefix}
        lost = [grant for grant in self._covering(source) if grant not in kept]
        return next((grant for grant in (*lost, *self._below(source)) if grant.is_deny), None)

    def listing_filter(self, directory: str) -> ListingFilter:
        """Return the filter that hides those entries of `directory` which the user may not see in a listing.

        An entry is visible if the user has a grant that applies to it or to a path below it, and DESCRIBE is not denied.
        """
        allowed: set[str] = set()
        denied: set[str] = set()
        for name in _names_of(directory):
            depth = len(paths.split(name))
            for granted, grants in self._by_path.items():
                if granted != name and paths.is_within(granted, name):
                    entry, *deeper = paths.split(granted)[depth:]
                    allowed.update(entry for grant in grants if not grant.is_deny)
                    if not deeper:
                        denied.update(entry for grant in grants if grant.is_deny and grant.applies_to(Operation.DESCRIBE))
        denied |= {entry + object_names.OBJECT for entry in denied}
        if any(grant.is_prefix and not grant.is_deny for grant in self._covering(directory)):
            return ListingFilter(frozenset(denied), is_allowlist=False)
        return ListingFilter(frozenset(allowed - denied - {paths.SNAPSHOTS}), is_allowlist=True)
