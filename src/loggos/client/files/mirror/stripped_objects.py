"""Copies S3 objects into a directory of Loggos that cannot store their HTTP headers, and reports each object that loses some.

A *mirror* copies a source directory to a target directory, and each of the two is a `Root`. If the target is a local disk, the
loss of headers is unavoidable, and the mirror only prints a note. Loggos can store headers in its buckets, so here the loss is an
error that the user can correct by choosing another target. The content is copied all the same.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator

from loggos.client.files.directory_sync import DirectoryMirror
from loggos.client.files.errors import os_error
from loggos.client.files.mirror import headers
from loggos.client.files.mirror.roots import Root
from loggos.client.files.mirror.steps import Step, one_by_one


class StrippedObjectMirror(DirectoryMirror):
    """A mirror that copies the content of objects to files. `why` says why the target keeps no headers, and what to do."""

    def __init__(self, source: Root, target: Root, dry_run: bool, why: str) -> None:
        super().__init__(source, target, dry_run)
        self._why = why
        self._keys_by_path = {listed.path or key: key for key, listed in source.keys.items()}

    def steps(self, names: list[str]) -> Iterator[Step]:
        """Yield the step for each object. Its headers take a request of their own, so nothing is read ahead."""
        return one_by_one(names, self.is_same, self.copy)

    def is_same(self, name: str) -> bool:
        """Return whether the target file has the source's content.

        Raises OSError if it does, but the object's headers are lost.
        """
        if not super().is_same(name):
            return False
        self._check_has_no_headers(name)
        return True

    def copy(self, name: str, on_progress: Callable[[int], object]) -> None:
        """Copy the content, and then raise OSError if the copy lacks headers."""
        super().copy(name, on_progress)
        self._check_has_no_headers(name)

    def _check_has_no_headers(self, name: str) -> None:
        """Raise OSError if the source object of the file `name` has headers, other than a default or implied content type."""
        key = self._keys_by_path[name]
        original = self._source.open(key, self._source.keys[key])
        if lost := headers.not_implied(name, original.headers or {}):
            raise os_error(errno.ENOTSUP, key, f"its copy lacks {', '.join(lost)}, because {self._why}")
