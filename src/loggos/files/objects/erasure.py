"""Finds where S3 has left the bytes of a file that is being erased: in server-side copies, and in multipart uploads.

A copy is a file of its own, so it is reported and never deleted. It is recognised by the paths that it was copied from or, while
the erased file is still in the trash, by sharing bytes of a block with it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator

from loggos.files.blocks import extents
from loggos.files.commands import AbortMultipart
from loggos.files.context import paced
from loggos.files.errors import ErrorKind, FilesError
from loggos.files.namespace import object_names, paths, traversal
from loggos.files.namespace.inodes import File
from loggos.files.namespace.object_metadata import metadata_of
from loggos.files.service import FileService
from loggos.files.state_machine import FilesStateMachine


class ErasedFiles:
    """The files at or below `path`, which are being erased. `ids` has those that were found in the trash."""

    def __init__(self, path: str) -> None:
        self.path = path
        self.ids: set[int] = set()
        self._ranges = defaultdict[int, list[tuple[int, int]]](list)  # by block: sorted, disjoint pairs of start and end

    def add(self, file: File) -> None:
        """Note a file from the trash."""
        self.ids.add(file.id)
        for block, start, size in extents.unpack(file.extents):
            ranges = self._ranges[block]
            end = start + size
            at = bisect_left(ranges, (end, 0))
            while at and ranges[at - 1][1] > start:
                at -= 1
                other_start, other_end = ranges.pop(at)
                start = min(start, other_start)
                end = max(end, other_end)
            ranges.insert(at, (start, end))

    def is_copy(self, file: File) -> bool:
        """Return whether another file has bytes of the erased ones."""
        if file.id in self.ids or not file.length:
            return False
        for block, start, size in extents.unpack(file.extents):
            ranges = self._ranges.get(block, ())
            at = bisect_left(ranges, (start + size, 0))
            if at and ranges[at - 1][1] > start:
                return True
        return any(_is_erased(source, self.path) for source in metadata_of(file).copied_from)


def _is_erased(plain_path: str, erased: str) -> bool:
    return any(paths.is_within(each, erased) for each in object_names.possible_paths(plain_path))


def _uploads(machine: FilesStateMachine) -> Iterator[tuple[str, str, str]]:
    """Yield the bucket, the id and the target path of each multipart upload."""
    for bucket in machine.multipart.buckets():
        for upload in machine.multipart.uploads_in(bucket):
            yield bucket, upload.id, f"/{bucket}/{upload.key}"


async def abort_uploads(files: FileService, path: str) -> list[str]:
    """Abort the multipart uploads to `path` and below it, and return a message for each one that remains."""
    problems = []
    async for _, upload, target in paced(_uploads(files.machine)):
        try:
            if _is_erased(object_names.tree_path(target), path):
                await files.sender.submit(AbortMultipart(files.superuser, target, upload))
        except FilesError as error:
            verb = "ended during the erasure" if error.kind is ErrorKind.NO_UPLOAD else f"cannot be aborted: {error.reason}"
            problems.append(f"a multipart upload to {target} {verb}")
    return problems


async def parts(machine: FilesStateMachine) -> AsyncIterator[tuple[str, File]]:
    """Yield each part of each unfinished upload, with a description of that upload."""
    async for bucket, upload, target in paced(_uploads(machine)):
        if (directory := machine.multipart.resolve(bucket, upload).node) is not None:
            async for _, node in paced(traversal.descendants(machine.tree, "/", directory)):
                if isinstance(node, File):
                    yield f"the multipart upload {upload} to {target}", node
