"""Mirrors objects into a directory of Loggos that cannot store their headers, and names each object that loses some.

A local disk never has headers, so a note suffices there. Loggos has them in its buckets, so a copy without them is a mistake that
the user can correct.
"""

from __future__ import annotations

import errno
from collections.abc import Callable

from loggos.client.files.directory_sync import DirectoryMirror
from loggos.client.files.errors import os_error
from loggos.client.files.mirror import headers
from loggos.client.files.mirror.roots import Root


class StrippedObjectMirror(DirectoryMirror):
    """A `Mirror` that copies the content of objects to files. `why` says why the target keeps no headers, and what to do."""

    def __init__(self, source: Root, target: Root, dry_run: bool, why: str) -> None:
        super().__init__(source, target, dry_run)
        self._why = why
        self._keys_by_path = {listed.path or key: key for key, listed in source.keys.items()}

    def is_same(self, name: str) -> bool:
        """Return whether the target has the content. Raises OSError if it has, but lacks headers."""
        if not super().is_same(name):
            return False
        self._check_has_no_headers(name)
        return True

    def copy(self, name: str, on_progress: Callable[[int], object]) -> None:
        """Copy the content, and then raise OSError if the copy lacks headers."""
        super().copy(name, on_progress)
        self._check_has_no_headers(name)

    def _check_has_no_headers(self, name: str) -> None:
        key = self._keys_by_path[name]
        original = self._source.open(key, self._source.keys[key])
        if lost := headers.not_implied(name, original.headers or {}):
            raise os_error(errno.ENOTSUP, key, f"its copy lacks {', '.join(lost)}, because {self._why}")
