"""The calls by which a user who may submit to the fleet uploads a folder or an image.

A client sends an archive in chunks, and each response says at which offset to continue. So a repeated call is harmless, an upload
starts again on another agent if this one fails, and a stored archive that the user may run is not sent at all.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import InputError, LoggosError, OverloadedError
from loggos.deployment.artifacts.archive_rights import ArchiveRights
from loggos.deployment.artifacts.endpoints import CODE_TARGET, CODE_UPLOAD, Chunk, CodeTarget, UploadProgress
from loggos.fleet.agent.calls import Routes
from loggos.node.api import ApiError, Call, route_table, serve
from loggos.operations.code_store import FOLDER, CodeStore
from loggos.protocols.api.endpoint import Arguments

UPLOADS_MAX: Final = 16  # in progress on one agent
IDLE_S: Final = 60.0  # after which an upload counts as abandoned
STORE_WAIT_S: Final = 10.0  # for Loggos files, before the client is asked to call again


@dataclass(slots=True)
class _Upload:
    """An archive that is being received into a file without a name, and then stored."""

    file: IO[bytes]
    active_s: float
    received_bytes: int = 0
    storing: asyncio.Future[None] | None = None


class CodeApi:
    """Receives archives into `directory`, and stores them in Loggos files once their digest has been verified.

    `has_other_node` returns whether another node could receive an archive for which this one has no space.
    """

    def __init__(self, store: CodeStore, rights: ArchiveRights, directory: Path, has_other_node: Callable[[], bool]) -> None:
        self._has_other_node = has_other_node
        self._store = store
        self._rights = rights
        self._directory = directory
        self._uploads: dict[tuple[str, str, int], _Upload] = {}
        self.routes: Routes = route_table(
            serve(CODE_TARGET, self._target),
            serve(CODE_UPLOAD, self._upload),
        )

    async def _target(self, call: Call, _: Arguments) -> CodeTarget:
        from loggos.fleet.code.lock import Target

        target = Target.local()
        return CodeTarget(python=target.python, machine=target.machine, glibc=target.glibc)

    async def _upload(self, call: Call, chunk: Chunk) -> UploadProgress:
        key = (call.principal.name, chunk.sha256, chunk.size_bytes)
        try:
            is_stored = await self._advance(call, key, chunk)
            if is_stored:
                await self._rights.record_upload(call.principal, chunk.sha256)
        except (InputError, OverloadedError):
            self._drop(key)
            raise
        except (OSError, LoggosError) as error:
            self._drop(key)
            raise ApiError(f"the code cannot be stored in {FOLDER} of Loggos files: {error}", 502) from None
        if is_stored:
            self._drop(key)
        return {"is_stored": is_stored, "offset": self._uploads[key].received_bytes if key in self._uploads else 0}

    async def _advance(self, call: Call, key: tuple[str, str, int], chunk: Chunk) -> bool:
        """Take a chunk if it is the next one, and return whether the whole archive is in Loggos files."""
        if key not in self._uploads:
            may_run = await self._rights.may_run(call.principal, chunk.sha256)
            if may_run and await self._store.in_thread(lambda archives: archives.has(chunk.sha256, chunk.size_bytes)):
                return True
            self._require_space(chunk.size_bytes)
        upload = self._uploads.get(key) or self._begin(key)
        upload.active_s = time.monotonic()
        if chunk.data and chunk.offset == upload.received_bytes:
            if chunk.offset + len(chunk.data) > chunk.size_bytes:
                raise InputError("the upload is longer than announced: try again, and do not change the file meanwhile")
            self._require_space(len(chunk.data))
            upload.received_bytes += upload.file.write(chunk.data)
        if upload.received_bytes < chunk.size_bytes:
            return False
        if upload.storing is None:
            upload.storing = self._store.in_thread(lambda archives: archives.put(chunk.sha256, upload.file, chunk.size_bytes))
        await asyncio.wait([upload.storing], timeout=STORE_WAIT_S)
        if upload.storing.done():
            upload.storing.result()
        return upload.storing.done()

    def _require_space(self, size_bytes: int) -> None:
        from loggos.fleet.code.archive import require_free_space

        try:
            require_free_space(self._directory, size_bytes)
        except InputError as error:
            if self._has_other_node():
                raise OverloadedError(str(error)) from None  # the client moves on to the next agent
            raise

    def _begin(self, key: tuple[str, str, int]) -> _Upload:
        if len(self._uploads) >= UPLOADS_MAX:
            raise OverloadedError(f"{UPLOADS_MAX} uploads are in progress: try again in a minute")
        self._uploads[key] = upload = _Upload(tempfile.TemporaryFile(dir=self._directory), time.monotonic())  # noqa: SIM115
        self._expire(key, upload)
        return upload

    def _expire(self, key: tuple[str, str, int], upload: _Upload) -> None:
        if self._uploads.get(key) is not upload:
            return
        if time.monotonic() - upload.active_s < IDLE_S:
            asyncio.get_running_loop().call_later(IDLE_S, self._expire, key, upload)
        else:
            self._drop(key)

    def _drop(self, key: tuple[str, str, int]) -> None:
        upload = self._uploads.pop(key, None)
        if upload is None:
            return

        def close(storing: asyncio.Future[None]) -> None:
            storing.exception()  # A client that is still there has received it.
            upload.file.close()

        if upload.storing is None:
            upload.file.close()
        else:
            upload.storing.add_done_callback(close)
