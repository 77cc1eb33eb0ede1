"""The HTTP response that carries a byte range of a file, for WebHDFS and S3."""

from __future__ import annotations

from collections.abc import Mapping

from loggos.base.interfaces import Buffer
from loggos.files.blocks.table_rows import Block
from loggos.files.http import HttpResponse
from loggos.files.namespace.inodes import File
from loggos.files.service import FileService


async def respond_with_range(
    files: FileService, path: str, file: File, start: int, end: int, pinned: Mapping[int, Block] | None = None
) -> HttpResponse:
    """Return a response with status 200 that streams this version of the file, whatever happens to its path meanwhile.

    Nothing may be awaited between the lookup of `file` and this call. For a pinned version, `pinned` has its blocks. The first
    packet is read before the response starts, so that a failure to read it raises FilesError.
    """
    if whole := files.read_cached(file, start, end, pinned):
        return HttpResponse(200, whole)
    packets = files.read(path, file, start, end, pinned)
    first: list[Buffer] = [*await anext(packets, [])]
    return HttpResponse(200, first, rest=packets, size=end - start)
