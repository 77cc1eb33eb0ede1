"""Makes an S3 bucket or prefix a copy of a source, key by key, for `loggos fs mirror`.

An object appears whole or not at all, so it is written under its own key, and then read back. It counts as the same only if its
content and its headers are. Stores differ in the keys and headers that they keep, so nothing is assumed about them: what the
target changes or hides is reported.

A *surplus* object is one that only the target has. A *marker* is an object whose key ends in a slash, by which S3 represents a
directory. A *plain directory* is an empty directory of a file system, which is listed like a key but is no object.
"""

from __future__ import annotations

import errno
import posixpath
from collections.abc import Callable, Collection, Iterator

from crc32c import crc32c

from loggos.base.file_modes import ALL_BITS, is_too_open
from loggos.client.files.errors import os_error
from loggos.client.files.mirror import headers
from loggos.client.files.mirror.listings import prefixes
from loggos.client.files.mirror.overlap import check_roots
from loggos.client.files.mirror.roots import TEMPORARY_NAME, Content, ObjectRoot, Root
from loggos.client.files.mirror.steps import Step, one_by_one


class _Reading:
    """Reads the content of the object `key` for an upload, reports the progress, and computes the checksum `crc`."""

    def __init__(self, key: str, content: Content, on_progress: Callable[[int], object]) -> None:
        self._key = key
        self._content = content
        self._on_progress = on_progress
        self.crc = 0

    def pieces(self) -> Iterator[bytes]:
        """Yield the content. If its size has changed, raise OSError before the last piece, so that the target stores nothing."""
        self.crc = size = 0
        held = b""  # Each piece is held back until the next has been read, or the size has been checked.
        for piece in self._content.pieces():
            size += len(piece)
            if size > self._content.size:
                break
            if held:
                yield held
            held = piece
            self.crc = crc32c(piece, self.crc)
            self._on_progress(len(piece))
        if size != self._content.size:
            raise os_error(errno.ESTALE, self._key, "it was changed while it was being copied: mirror again")
        if held:
            yield held


class ObjectMirror:
    """The steps of a mirror into an object store, which the command calls in the order of the public methods.

    The constructor lists both sides, and raises ClientError if they overlap. `sizes` has the size of each object to copy,
    `refused` the reason for each name that cannot be copied, and `surplus` the keys that only the target has.
    """

    def __init__(self, source: Root, target: ObjectRoot, dry_run: bool) -> None:
        check_roots(source, target, dry_run)
        self._source = source
        self._target = target
        self._keys = dict(source.keys)
        self._target_keys = target.list_keys()
        self.refused = dict(source.refused_keys)
        if target.is_bucket:  # The empty key stands for the source's root, and a bucket cannot have it.
            root = self._keys.pop("", None)
            if root is not None and root.size:
                self.refused[source.url] = "it is also an object with content, which a bucket cannot be: mirror into a prefix"
        self.sizes = {key: listed.size for key, listed in self._keys.items() if not listed.is_plain_directory}
        self.surplus = self._find_surplus()
        if not dry_run:
            target.make_buckets(self._keys)

    def _find_surplus(self) -> list[str]:
        """Return the target's objects that the source lacks. The marker of the target itself is not one of them."""
        objects = [key for key, listed in self._target_keys.items() if not listed.is_plain_directory]
        return [key for key in objects if key and key not in self._keys]

    def _list_again(self) -> None:
        self._target_keys = self._target.list_keys()
        self.surplus = self._find_surplus()

    def _directories(self) -> set[str]:
        """Return every prefix of the source's keys that ends in a slash."""
        return {prefix for key in self._keys for prefix in prefixes(key)}

    def remove_conflicts(self, dry_run: bool) -> int:
        """Delete the surplus objects that have the name of a directory of the source, and return their number.

        MinIO would not list the keys below such an object.
        """
        # A prefix such as `a//` is left out, because the object with its name would be `a/`, which is only a marker.
        directories = {key for key in self._directories() if not key.endswith("//")}
        removed: set[str] = set()
        while True:  # Deleting an object can reveal further ones below it.
            conflicts = [key for key in self.surplus if f"{key}/" in directories and key not in removed]
            if not conflicts:
                break
            removed.update(conflicts)
            for key in conflicts:
                self.check_absent(key)
                if not dry_run:
                    self._target.delete(key)
            if not dry_run:
                self._list_again()
        self.surplus = [key for key in self.surplus if key not in removed]
        return len(removed)

    def missing_directories(self) -> list[str]:
        """Return the source's empty directories that the target lacks."""
        return [key for key, listed in self._keys.items() if listed.is_plain_directory and key not in self._target_keys]

    def make_directory(self, name: str) -> None:
        """Create an empty directory in the target."""
        self._target.make_directory(name)

    def rounds(self) -> list[list[str]]:
        """Return the keys in two groups, of which the second is copied after the first.

        The second has each key such as `a` beside `a/b`. Loggos renames the file of `a` when `a/b` is written, so the two must
        not be copied concurrently.
        """
        directories = self._directories()
        last = [key for key in self.sizes if f"{key}/" in directories]
        return [[key for key in self.sizes if f"{key}/" not in directories], last]

    def steps(self, names: list[str]) -> Iterator[Step]:
        """Yield the step for each object. Its headers take a request of their own, so nothing is read ahead."""
        return one_by_one(names, self.is_same, self.copy)

    def _allowed(self, key: str) -> int:
        """Return the permission bits that a copy may have. Objects bring no directories, so each carries their limits too."""
        path = self._keys[key].path
        if not path or not self._target.has_modes:
            return ALL_BITS
        own = self._source.permissions(path, self._source.tree.entries)
        return self._target.allowed_at(key, own) & self._source.bits_of_parents(path)

    def is_same(self, name: str) -> bool:
        """Return whether the target has the object with the same content and, if the source has any, the same headers."""
        listed = self._target_keys.get(name)
        if listed is None or listed.is_plain_directory or listed.size != self.sizes[name]:
            return False
        original = self._source.open(name, self._keys[name])
        copy = self._target.open(name, listed)
        if original.headers is not None and original.headers != copy.headers:
            return False
        if is_too_open(copy.mode, self._allowed(name), is_directory=False):
            return False
        return original.checksum() == copy.checksum()

    def copy(self, name: str, on_progress: Callable[[int], object]) -> None:
        """Copy an object, read it back, and raise OSError if the copy differs. `on_progress` receives the size of each chunk."""
        original = self._source.open(name, self._keys[name])
        sent = original.headers or headers.of_file(name)
        reading = _Reading(name, original, on_progress)
        copy = self._target.put(name, original.size, sent, reading.pieces, self._allowed(name))
        if copy.checksum() != (original.size, reading.crc):
            raise os_error(errno.EIO, name, "its copy differs: does another program write to the target? Mirror again")
        changes = [] if original.headers is None else headers.differences(sent, copy.headers or {})
        if changes:
            reason = f"the target has changed its headers ({'; '.join(changes)}): give the object headers that both stores keep"
            raise os_error(errno.ENOTSUP, name, reason)

    def unlisted(self, copied: Collection[str]) -> list[str]:
        """List the target again, and return the keys that it does not list, although they were `copied` or were listed before."""
        if not copied:
            return []
        expected = {*copied, *(self._keys.keys() & self._target_keys.keys())}
        self._list_again()
        return [key for key in sorted(expected) if key not in self._target_keys and key in self.sizes]

    def check_absent(self, name: str) -> None:
        """Raise OSError unless the source confirms that it lacks the surplus object `name`."""
        self._source.check_absent(name)

    def finish(self, deletes: bool) -> int:
        """Remove the temporary objects that interrupted mirrors left behind.

        With `deletes`, also remove all objects that the source lacks, and return their number.
        """
        if not deletes:
            for key in self.surplus:
                if TEMPORARY_NAME.fullmatch(posixpath.basename(key)):
                    self._target.delete(key)
            return 0
        deleted = self._delete_surplus()
        self._target.remove_directories(self._directories())
        emptied = {prefix for key in deleted for prefix in ("", *prefixes(key))}
        for key, listed in self._keys.items():
            if listed.is_plain_directory and key in emptied:  # Loggos may have removed it with its last object.
                self._target.make_directory(key)
        return len(deleted)

    def _delete_surplus(self) -> set[str]:
        """Delete the surplus objects, and then those that they have hidden from the target's listing. Return their keys."""
        deleted: set[str] = set()
        doomed = self.surplus
        while doomed:  # Each round goes one level deeper.
            for key in doomed:
                self._target.delete(key)
            deleted.update(doomed)
            parents = {f"{key}/" for key in doomed}
            self._list_again()
            doomed = [key for key in self.surplus if key not in deleted and not parents.isdisjoint(prefixes(key))]
            for key in doomed:
                self.check_absent(key)
        return deleted
