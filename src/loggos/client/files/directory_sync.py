"""Makes one directory tree a copy of another, between any two fsspec file systems, like rsync or DistCp.

The mirror keeps no state, so running it again resumes it. A file with the same size and CRC-32C is skipped, and a copy gets its
final name only after it has been read back and verified.
"""

from __future__ import annotations

import errno
import os
import posixpath
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, partial
from hashlib import blake2s
from pathlib import Path, PurePosixPath
from typing import Any, Final

from crc32c import crc32c

from loggos.base.errors import ClientError
from loggos.base.file_modes import ALL_BITS, bits_below, is_too_open
from loggos.base.run_ahead import start_in_thread
from loggos.client.errors import ConnectError
from loggos.client.files.errors import os_error
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.limits import MEMORY_BYTES, SMALL_BYTES
from loggos.client.files.mirror.listings import TOP
from loggos.client.files.mirror.loggos_root import LoggosRoot
from loggos.client.files.mirror.overlap import check_roots
from loggos.client.files.mirror.roots import BROKEN_LINK, TEMPORARY_NAME, TEMPORARY_SUFFIX, Root
from loggos.client.files.mirror.steps import Step
from loggos.client.files.mirror.urls import open_root

_DIFFERS: Final = "its copy differs, and is not kept: was it changed meanwhile? Mirror again"
_Inode = tuple[int, int]  # the device and the inode number


def _inode(path: str | Path) -> _Inode:
    status = os.stat(path)
    return status.st_dev, status.st_ino


def _inodes(root: Root, entries: dict[str, Any]) -> dict[str, _Inode]:
    """Return (device, inode number) for each directory among `entries`, by relative path, following symbolic links.

    The result is empty unless the file system is local and reports inode numbers.
    """
    if not root.is_local:
        return {}
    return {name: _inode(info["name"]) for name, info in entries.items() if info["type"] == "directory" and info.get("ino", 1)}


def _share_a_directory(in_source: dict[str, _Inode], in_target: dict[str, _Inode]) -> bool:
    """Return whether the source and target trees overlap through a bind mount or a symbolic link.

    Both arguments map relative paths to inodes. The trees overlap if the target's root is a directory of the source, or if an
    inode of the source is at another relative path in the target.
    """
    inodes = set(in_source.values())
    return any(inode in inodes and (name == "." or in_source.get(name) != inode) for name, inode in in_target.items())


class DirectoryMirror:
    """A `Mirror` into a tree of files. `source` and `target` are URLs or opened roots.

    The constructor lists both trees, and raises ClientError if they overlap. `profile` is the path of the profile for loggos://
    URLs.
    """

    def __init__(self, source: str | Root, target: str | Root, dry_run: bool = False, profile: str = "") -> None:
        self._source = open_root(source, profile) if isinstance(source, str) else source
        self._target = open_root(target, profile) if isinstance(target, str) else target
        check_roots(self._source, self._target, dry_run)
        self._entries = self._source.tree.entries
        self._target_entries = self._target.list_tree(follow_links=False).entries if self._target.exists() else {}
        in_source = _inodes(self._source, self._entries)
        in_target = _inodes(self._target, self._target_entries)
        if _share_a_directory(in_source, self._writable_directories(in_target)):
            overlap = f"one of {self._source.url} and {self._target.url} is inside the other"
            raise ClientError(f"{overlap}, through a mount or a symbolic link: choose directories that do not overlap")
        self._aliases = self._find_aliases(in_source, in_target)
        self._unprepared: set[str] = set()  # the directories that could not be created, or be made as private as their source
        self._made: set[str] = set()  # the directories that have received a copy
        self._dry_run = dry_run
        self.refused = self._source.tree.refused
        self.sizes = {name: info["size"] for name, info in self._entries.items() if info["type"] == "file"}
        self.surplus = [
            name for name, info in self._target_entries.items() if info["type"] == "file" and name not in self._entries
        ]

    def _writable_directories(self, in_target: dict[str, _Inode]) -> dict[str, _Inode]:
        """Return the inodes of the directories into which the copy may write, by relative path.

        These are the target's directories, without symbolic links. If the target does not exist, it is its nearest existing
        parent.
        """
        if self._target_entries or not self._target.is_local:
            return {name: inode for name, inode in in_target.items() if not self._target_entries[name].get("islink")}
        return {".": _inode(next(parent for parent in Path(self._target.top).parents if parent.exists()))}

    def _find_aliases(self, in_source: dict[str, _Inode], in_target: dict[str, _Inode]) -> set[str]:
        """Return the target's symbolic links, such as `current -> v1`, that lead to another directory of either tree.

        Copying a file through such a link would overwrite a file of that other directory.
        """
        uses = Counter([*in_source.values(), *in_target.values()])
        links = [name for name in in_target if self._target_entries[name].get("islink") and name in self._entries]
        return {name for name in links if uses[in_target[name]] > 1 and not self._entries[name].get("is_broken")}

    def _check_not_alias(self, name: str) -> None:
        for alias in self._aliases:
            if f"{name}/".startswith(f"{alias}/"):
                reason = f"{alias} links to another directory of the source or target: remove the link, or use --delete"
                raise os_error(errno.ELOOP, self._target.top + name, reason)

    def _allowed(self, name: str) -> int:
        """Return the permission bits that the copy of a source's file or directory may have."""
        if not self._target.has_modes:
            return ALL_BITS
        allowed = self._target.allowed_at(name, self._source.permissions(name, self._entries))
        is_in_root = name != TOP and "/" not in name
        return allowed & self._bits_in_root if is_in_root else allowed

    @cached_property
    def _bits_in_root(self) -> int:
        """An existing target, such as /tmp, may be shared and keeps its mode. Its entries then carry the limits of the source."""
        if TOP not in self._target_entries:
            return ALL_BITS
        allowed = self._allowed(TOP)
        return bits_below(allowed) if is_too_open(self._target_mode(TOP), allowed, is_directory=True) else ALL_BITS

    def _target_mode(self, name: str) -> int:
        return self._target.permissions(name, self._target_entries).mode

    def _is_too_open(self, name: str) -> bool:
        """Return whether an existing copy lets more users read than its source."""
        is_directory = self._entries[name]["type"] == "directory"
        return is_too_open(self._target_mode(name), self._allowed(name), is_directory=is_directory)

    def rounds(self) -> list[list[str]]:
        """Return the names of the source's files as one group, because any of them can be copied concurrently."""
        return [list(self.sizes)]

    def steps(self, names: list[str]) -> Iterator[Step]:
        """Yield the step for each of the source's files. Small files are read ahead, from Loggos in batches."""
        small = [name for name in names if self.sizes[name] <= SMALL_BYTES]
        candidates = dict.fromkeys(filter(self._has_file_of_same_size, small))
        wanted = candidates if self._dry_run else dict.fromkeys(small)
        originals = self._source.small_contents(list(wanted))
        copies = self._target.small_contents(list(candidates))
        for name in names:
            original = next(originals) if name in wanted else None
            copy = next(copies) if name in candidates else None
            yield self._step(name, original, copy)

    def _step(self, name: str, original: bytes | None, copy: bytes | None) -> Step:
        """Return the step for a file, given its content in the source and in the target, as far as these have been read."""
        write = partial(self._copy, name, original)
        is_local = self._target.is_local
        if original is not None and copy is not None:
            with suppress(OSError):  # `is_same` raises it again, where it is reported.
                is_same = self._may_be_same(name) and original == copy
                return Step(name, lambda: is_same, write, is_quick=is_same or is_local)
        return Step(name, partial(self.is_same, name), write, is_quick=original is not None and is_local, is_download=is_local)

    def _has_file_of_same_size(self, name: str) -> bool:
        in_target = self._target_entries.get(name, {})
        # A link is not a copy, because this run may change or delete its file.
        return in_target.get("type") == "file" and not in_target.get("islink") and in_target.get("size") == self.sizes[name]

    def is_same(self, name: str) -> bool:
        """Return whether the target directory already has an identical copy of the source's file at the relative path `name`.

        Raises OSError if the file cannot be copied, for example because the target has a directory of that name.
        """
        if not self._may_be_same(name):
            return False
        if self.sizes[name] <= MEMORY_BYTES:  # Many such files are compared at once anyway.
            return self._source.checksum(name) == self._target.checksum(name)
        wait = start_in_thread(partial(self._target.checksum, name))
        return self._source.checksum(name) == wait()

    def _may_be_same(self, name: str) -> bool:
        """Make the checks of `is_same` that need no content."""
        if self._entries[name].get("is_broken"):
            raise os_error(errno.ENOENT, self._source.top + name, BROKEN_LINK)
        in_target = self._target_entries.get(name, {})
        if in_target.get("type") == "directory":
            raise os_error(
                errno.EISDIR, self._target.top + name, "the source has a file of this name: remove the directory, or use --delete"
            )
        self._check_not_alias(name)
        return self._has_file_of_same_size(name) and not self._is_too_open(name)

    def copy(self, name: str, on_progress: Callable[[int], object]) -> None:
        """Copy the file `name` to a temporary name in the target, verify its checksum, and rename it into place.

        `on_progress` receives the number of bytes of each chunk that was written.
        """
        self._copy(name, None, on_progress)

    def _copy(self, name: str, content: bytes | None, on_progress: Callable[[int], object]) -> None:
        """Copy a file, whose `content` may have been read already."""
        allowed = self._allowed_for_copy(name)
        directory = posixpath.dirname(self._target.top + name)
        if directory not in self._made:
            self._target.fs.makedirs(directory, exist_ok=True)
            self._made.add(directory)
        if content is None or not isinstance(self._target, LoggosRoot):
            self._write(name, self._source.pieces(name) if content is None else [content], allowed, on_progress)
        elif len(content) != self.sizes[name] or not self._target.write_verified(name, content, allowed):
            raise os_error(errno.EIO, self._target.top + name, _DIFFERS)

    def _allowed_for_copy(self, name: str) -> int:
        """Return the bits of a new copy, which is no more open than the file that it replaces, or its source's directories."""
        allowed = self._allowed(name)
        replaced = self._target_entries.get(name, {})
        if self._target.has_modes and replaced.get("type") == "file" and not replaced.get("islink"):
            allowed &= self._target.allowed_at(name, self._target.permissions(name, self._target_entries))
        if self._unprepared.intersection(map(str, PurePosixPath(name).parents)):
            allowed &= self._source.bits_of_parents(name)
        return allowed

    def _write(self, name: str, pieces: Iterable[bytes], allowed: int, on_progress: Callable[[int], object]) -> None:
        fs = self._target.fs
        top = self._target.top
        crc = 0
        temporary = posixpath.join(
            posixpath.dirname(name), f".{blake2s(os.fsencode(name), digest_size=12).hexdigest()}{TEMPORARY_SUFFIX}"
        )
        try:
            with self._target.create_file(temporary, allowed) as file:
                for piece in pieces:
                    file.write(piece)
                    crc = crc32c(piece, crc)
                    on_progress(len(piece))
            if self._target.checksum(temporary) != (self.sizes[name], crc):
                raise os_error(errno.EIO, top + name, _DIFFERS)
            self._publish(top + temporary, top + name)
        except ConnectError:  # Cleaning up would wait for the unreachable cluster a second time.
            raise
        except BaseException as error:
            with suppress(OSError, ConnectError):
                fs.rm_file(top + temporary)
            if isinstance(error, OSError) and error.filename == top + temporary:
                error.filename = top + name
            raise

    def _publish(self, temporary: str, path: str) -> None:
        fs = self._target.fs
        if isinstance(fs, LoggosFileSystem):
            fs.api.overwrite(temporary, path)
            return
        if self._target.is_local and not os.path.isdir(path):
            os.replace(temporary, path)
            return
        if fs.isdir(path):  # `mv` would move the temporary file into it.
            raise os_error(errno.EISDIR, path)
        fs.mv(temporary, path)
        if fs.exists(temporary):  # HDFS silently declines to rename onto a file.
            fs.rm_file(path)
            fs.mv(temporary, path)

    def remove_conflicts(self, dry_run: bool) -> int:
        """Delete the entries of the target that are in the way of the copy, and return the number of deleted files.

        An entry is in the way if it is a file where the source has a directory or the reverse, or if it is a symbolic link to
        another directory of either tree. With `dry_run`, the files are only counted.
        """
        known = {name: info for name, info in self._entries.items() if not info.get("is_broken")}
        conflicts = {name for name, info in self._target_entries.items() if known.get(name, info)["type"] != info["type"]}
        conflicts |= self._aliases
        self._aliases = set()
        to_delete = [
            name
            for name in self._target_entries
            if name in conflicts or conflicts.intersection(map(str, PurePosixPath(name).parents))
        ]
        count = len([name for name in to_delete if self._target_entries[name]["type"] == "file"])
        for name in reversed(to_delete):
            if not dry_run:
                self._remove(name)
            del self._target_entries[name]
        self.surplus = [name for name in self.surplus if name in self._target_entries]
        return count

    def _remove(self, name: str) -> None:
        """Delete the file or empty directory `name` from the copy's target, without expanding a pattern or following a link."""
        fs = self._target.fs
        path = self._target.top + name
        info = self._target_entries[name]
        try:
            if info["type"] != "directory" or info.get("islink"):
                fs.rm_file(path)
            elif not fs.ls(path, detail=False):
                fs.rmdir(path)
        except OSError as error:  # A directory stays while it holds the hidden temporary file of a writer.
            if not isinstance(error, FileNotFoundError) and error.errno != errno.ENOTEMPTY:
                raise

    def missing_directories(self) -> list[str]:
        """Return the source's directories that the target lacks, or has with a more open mode. Parents come first."""
        directories = [name for name, info in self._entries.items() if info["type"] == "directory"]
        directories.sort(key=lambda name: name != TOP)
        return [name for name in directories if not self._has_directory(name) or (name != TOP and self._is_too_open(name))]

    def _has_directory(self, name: str) -> bool:
        return self._target_entries.get(name, {}).get("type") == "directory" and name not in self._aliases

    def make_directory(self, name: str) -> None:
        """Create a directory in the target, or make an existing one as private as its source."""
        self._unprepared.add(name)
        self._check_not_alias(name)
        if self._has_directory(name):
            closed = ALL_BITS & ~self._allowed(name)
            self._target.fs.chmod(self._target.top + name, self._target_mode(name) & ~closed)
        else:
            self._target.create_directory("" if name == TOP else name, self._allowed(name))
        self._unprepared.remove(name)

    def unlisted(self, copied: Collection[str]) -> list[str]:
        """List the target again, and return the names among `copied` that it lacks.

        A file system that ignores case or normalises Unicode takes several names for one file, which may be a surplus one.
        """
        if not copied or isinstance(self._target.fs, LoggosFileSystem):
            return []
        self._target.fs.invalidate_cache()
        listed = self._target.list_tree(follow_links=False).entries
        links = {name for name, info in listed.items() if info.get("islink")}
        self.surplus = [name for name in self.surplus if name in listed]
        return [name for name in copied if name not in listed and links.isdisjoint(map(str, PurePosixPath(name).parents))]

    def check_absent(self, name: str) -> None:
        """Raise OSError unless the source confirms that it lacks the surplus file `name`."""
        self._source.check_absent(name)

    def finish(self, deletes: bool) -> int:
        """Clean up the target directory after a copy: remove the temporary files that interrupted copies left behind.

        With `deletes`, also remove the files and directories that the source lacks, like `rsync --delete`, and return the
        number of those files.
        """
        for name in self.surplus:
            if deletes or TEMPORARY_NAME.fullmatch(posixpath.basename(name)):
                self._remove(name)
        for name, info in reversed(self._target_entries.items()):
            if deletes and info["type"] == "directory" and name not in self._entries and not info.get("islink"):
                self._remove(name)
        return len(self.surplus) if deletes else 0
