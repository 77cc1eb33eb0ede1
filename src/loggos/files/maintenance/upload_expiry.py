"""Aborts the multipart uploads that their clients have abandoned."""

from __future__ import annotations

import asyncio
import logging

from loggos.base.polling import seconds_until_multiple
from loggos.files.commands import AbortMultipart
from loggos.files.context import paced
from loggos.files.limits import UPLOAD_EXPIRY_CHECK_S, UPLOAD_IDLE_MS
from loggos.files.service import FileService

logger = logging.getLogger(__name__)


async def run(files: FileService) -> None:
    """Periodically abort the uploads that have been idle for UPLOAD_IDLE_MS. Only the live node with the lowest id does this."""
    while True:
        await asyncio.sleep(seconds_until_multiple(files.env.clock.wall_ms(), UPLOAD_EXPIRY_CHECK_S))
        if files.has_joined.is_set() and files.is_first_live_node:
            async for bucket in paced(files.machine.multipart.buckets()):
                await _expire(files, bucket)


async def _expire(files: FileService, bucket: str) -> None:
    async for upload in paced(files.machine.multipart.uploads_in(bucket)):
        if files.env.clock.wall_ms() - upload.started_ms < UPLOAD_IDLE_MS:
            continue
        # The log decides whether the upload is idle, because a part may be on its way.
        if await files.sender.send(AbortMultipart(files.superuser, f"/{bucket}/{upload.key}", upload.id, UPLOAD_IDLE_MS)) == 1:
            logger.info("aborted the abandoned multipart upload %s in the bucket %s", upload.id, bucket)
