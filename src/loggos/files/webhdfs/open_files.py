"""OPENFILES, which Loggos adds to WebHDFS so that a client can read many small files with one request.

The response is one line of JSON, followed by the contents. The JSON has an entry for each of the first paths of the request, as
many as fit. A file that cannot be read has the entry null, and its client learns the reason from an ordinary OPEN.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from loggos.base.interfaces import Buffer
from loggos.files.context import paced
from loggos.files.errors import FilesError
from loggos.files.http import HttpResponse
from loggos.files.limits import OPEN_FILES_BYTES, OPEN_FILES_EACH_BYTES_MAX, OPEN_FILES_MAX, OPEN_FILES_SLICE
from loggos.files.namespace import checks, paths
from loggos.files.namespace.inodes import File
from loggos.files.webhdfs import json_objects
from loggos.files.webhdfs.call import Operations, WebHdfsCall


def requested_paths(call: WebHdfsCall) -> list[str]:
    """Return the paths that the request may read, from the lines of the parameter `paths`. Raises FilesError for a bad one."""
    return [paths.validate_for_lookup(path) for path in call.required("paths").split("\n")[:OPEN_FILES_MAX]]


async def _read(call: WebHdfsCall, path: str) -> tuple[json_objects.JsonObject | None, bytes]:
    """Return a file's entry, and its content if it is small."""
    try:
        file = call.machine.snapshots.find(call.by, path)
        if not isinstance(file, File):
            return None, b""
        checks.check_access(call.by, file, path, checks.READ)
        is_small = file.length <= OPEN_FILES_EACH_BYTES_MAX
        packets: Sequence[Buffer] | None = call.files.read_cached(file, 0, file.length) if is_small else []
        if packets is None:
            packets = [b"".join(packet) async for packet in call.files.read(path, file, 0, file.length)]
    except FilesError:
        return None, b""
    return {**json_objects.status(file), "hasContent": is_small}, b"".join(packets)


async def open_files(call: WebHdfsCall) -> HttpResponse:
    """OPENFILES: return the status of several files, and the content of the small ones."""
    wanted = requested_paths(call)
    await call.files.read_barrier()
    entries = []
    contents = bytearray()
    async for path in paced(wanted, OPEN_FILES_SLICE):
        entry, content = await _read(call, path)
        entries.append(entry)
        contents += content
        if len(contents) >= OPEN_FILES_BYTES:
            break
    return HttpResponse(200, [msgspec.json.encode({"Files": entries}) + b"\n" + contents])


OPERATIONS: Operations = {("GET", "OPENFILES"): open_files}
