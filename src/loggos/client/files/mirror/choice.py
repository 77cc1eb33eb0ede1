"""Defines the steps of a mirror for `loggos fs mirror`, and chooses the implementation that suits a source and a target.

A `Root` is a source or a target. An *object* is an S3 key with content and HTTP headers. Loggos's own file system stores objects
as files, and a *bucket* there is a top-level directory with a valid bucket name. The implementations are:

- `ObjectMirror` writes objects with their headers, into S3 or into a bucket of Loggos.
- `StrippedObjectMirror` copies objects into a directory of Loggos that cannot store their headers.
- `DirectoryMirror` copies plain files in all other cases.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Protocol

from loggos.base.reserved_names import STEM
from loggos.client.files.directory_sync import DirectoryMirror
from loggos.client.files.mirror.listings import keys_by_path
from loggos.client.files.mirror.loggos_root import LoggosRoot
from loggos.client.files.mirror.objects import ObjectMirror
from loggos.client.files.mirror.roots import ObjectRoot, Root
from loggos.client.files.mirror.steps import Step
from loggos.client.files.mirror.stripped_objects import StrippedObjectMirror
from loggos.client.files.mirror.urls import open_root


class Mirror(Protocol):
    """Makes a target a copy of a source. The caller invokes the methods in this order, and reports each OSError.

    `sizes` holds the size of each file of the source, `refused` the reason for each name that cannot be copied, and `surplus`
    the target's files that the source lacks. After any error, the caller must not delete.
    """

    sizes: dict[str, int]
    refused: dict[str, str]
    surplus: list[str]

    def remove_conflicts(self, dry_run: bool) -> int:
        """Delete what is in the way of the copy, and return the number of deleted files."""

    def missing_directories(self) -> list[str]:
        """Return the source's directories that must be created."""

    def make_directory(self, name: str) -> None:
        """Create a directory in the target."""

    def rounds(self) -> list[list[str]]:
        """Return the names of the source's files, in groups. Those of one group can be copied concurrently."""

    def steps(self, names: list[str]) -> Iterator[Step]:
        """Yield the step for each file of a group. Small files may be read in batches meanwhile."""

    def unlisted(self, copied: Collection[str]) -> list[str]:
        """Return the names that the target's listing lacks after these files were copied."""

    def check_absent(self, name: str) -> None:
        """Raise OSError unless the source confirms that it lacks a surplus file."""

    def finish(self, deletes: bool) -> int:
        """Remove temporary files from the target. With `deletes`, remove the surplus ones too, and return their number."""


def open_mirror(source_url: str, target_url: str, dry_run: bool, profile: str) -> tuple[Mirror, list[str]]:
    """List a source and a target, and return their mirror, with notes for the user on what the copy may lack without an error.

    `profile` is the path of the file with the credentials for a Loggos cluster.
    """
    source = open_root(source_url, profile)
    target = open_root(target_url, profile)
    mirror: Mirror
    if isinstance(target, ObjectRoot) and _takes_objects(source, target):
        mirror = ObjectMirror(source, target, dry_run)
        notes = [_old_server(source)] if _hides_headers(source) else []
    elif why := _why_loggos_drops_headers(source, target):
        mirror = StrippedObjectMirror(source, target, dry_run, why)
        notes = []
    else:
        mirror = DirectoryMirror(source, target, dry_run)
        notes = _notes_on_files(source, target)
    if source.listing_caveat:
        notes.append(source.listing_caveat)
    return mirror, notes


def _takes_objects(source: Root, target: ObjectRoot) -> bool:
    """Return whether to write objects, and not files, to the target.

    S3 always gets objects. Loggos gets them only if the source has objects and the target can store them. Plain files are copied
    as files, so that they keep the rules of Loggos's file system.
    """
    if not isinstance(target, LoggosRoot):
        return True
    return _has_objects(source) and target.is_in_bucket and target.serves_objects


def _has_objects(source: Root) -> bool:
    return isinstance(source, ObjectRoot) and source.exists() and source.has_objects


def _why_loggos_drops_headers(source: Root, target: Root) -> str:
    """Return why a target in Loggos cannot store the headers of the source's objects, and the remedy, or "" in any other case."""
    # A LoggosRoot may also be HDFS.
    if not isinstance(target, LoggosRoot) or not target.fs.is_loggos or not _has_objects(source):
        return ""
    if target.is_in_bucket:
        return f"{target.url} runs a release before 0.24.0: upgrade it, and mirror again"
    return f"{target.url} is not in a bucket: mirror each bucket into a top-level directory with a name such as my-files"


def _hides_headers(root: Root) -> bool:
    """Return whether the root is in a bucket of a Loggos that is too old to return the headers of its objects."""
    return isinstance(root, LoggosRoot) and root.is_in_bucket and root.fs.is_loggos and not root.serves_objects


def _old_server(root: Root) -> str:
    return f"Content-Type and other headers of objects are not copied, because {root.url} runs a release before 0.24.0"


def _notes_on_files(source: Root, target: Root) -> list[str]:
    """Return notes on what a copy as plain files loses: the headers of objects, and keys that are not valid paths."""
    if isinstance(target, LoggosRoot) and _hides_headers(source):
        return [_old_server(source)]
    if not source.has_objects:
        return []
    notes = [f"Content-Type and other headers of objects are not copied, because {target.url} is not in a bucket"]
    if isinstance(source, LoggosRoot):
        for path, key in keys_by_path(source.tree.entries).items():
            # Loggos stores a key that is no valid path under a reserved name, which contains STEM.
            if STEM in path and path != key and source.tree.entries[path]["type"] == "file":
                notes.append(f"the object {key} is copied as {path}, from which a mirror into a bucket restores its key")
    return notes
