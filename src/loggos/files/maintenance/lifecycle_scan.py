"""Finds the S3 objects and multipart uploads that their buckets' lifecycle rules have expired, and proposes their removal.

A removal is proposed to the replicated log, and is checked again when it is applied. The live node with the lowest id scans once
an hour, and any node scans after a client has sent it rules.

A scan takes the *agreed time* as the present: a time that a majority of the nodes' clocks have reached, so that one fast clock
deletes nothing early. The scan records its position, a bucket and a key, on the log, so that any node can resume it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import suppress
from itertools import islice
from typing import Final

from loggos.base.polling import seconds_until_multiple
from loggos.files.commands import Expire, ExpireObject, ExpireUpload, RecordExpiryScan
from loggos.files.context import paced
from loggos.files.errors import FilesError
from loggos.files.limits import BATCH_CHANGES_MAX
from loggos.files.namespace import object_metadata as stored
from loggos.files.namespace import traversal
from loggos.files.namespace.expiry_ops import fingerprint
from loggos.files.namespace.lifecycle import Lifecycle
from loggos.files.objects import keys
from loggos.files.objects.listing import Listing, Query
from loggos.files.service import FileService

logger = logging.getLogger(__name__)

_PAUSE_S: Final = 0.02  # after each page, whose removals fit one log entry: at most 3,200 keys a second
_RECORD_EVERY_S: Final = 5  # A restart repeats at most this much of a scan.


async def run(files: FileService) -> None:
    """Scan periodically, and on request."""
    while True:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds_until_multiple(files.env.clock.wall_ms(), files.EXPIRY_SCAN_S)):
                await files.expiry_requested.wait()
        if files.expiry_requested.is_set() or (files.has_joined.is_set() and files.is_first_live_node):
            files.expiry_requested.clear()
            await _scan(files)


async def _scan(files: FileService) -> None:
    """Apply the rules of all buckets in the order of their names, from the position that an interrupted scan has recorded."""
    tree = files.machine.tree
    entries = paced(traversal.children(tree, tree.root))
    buckets = [name async for name, node in entries if stored.xattr(node, stored.LIFECYCLE) and keys.is_bucket_name(name)]
    last = files.machine.expiry.last_scan()
    if not buckets:
        if last is not None:
            # No bucket has rules, so the time 0 erases the record of the last scan.
            await files.sender.send(RecordExpiryScan(0))
        return
    if not (agreed_ms := await files.peers.agreed_wall_ms()):
        files.expiries["postponed"] += 1
        logger.warning("lifecycle rules are not applied, because no majority of the nodes reported its time: start the others")
        return
    start = RecordExpiryScan(agreed_ms, last.bucket, last.after) if last else RecordExpiryScan(agreed_ms)
    await files.sender.send(start)
    scan = _Scan(files, agreed_ms)
    for bucket in sorted(buckets):
        if bucket >= start.bucket:
            await scan.expire(bucket, start.after if bucket == start.bucket else "")
    # A record without a position means that the scan is complete.
    await files.sender.send(RecordExpiryScan(agreed_ms))
    if start.bucket:
        # This scan began in the middle, so another one must cover the keys before that position.
        files.expiry_requested.set()


class _Scan:
    """One pass over the buckets, which takes `agreed_ms` as the present time."""

    def __init__(self, files: FileService, agreed_ms: int) -> None:
        self._files = files
        self._state = files.machine.expiry
        self._agreed_ms = agreed_ms
        self._recorded_s = files.env.loop.time()

    async def expire(self, bucket: str, after: str) -> None:
        """Apply a bucket's rules to its uploads and to its keys above `after`, and report the results."""
        counts = Counter[str]()
        reason = ""
        for outcome, pages in (("aborted", self._uploads(bucket)), ("deleted", self._objects(bucket, after))):
            async for changes in pages:
                for result in await asyncio.gather(*map(self._files.sender.send, changes)):
                    # A result is 1 if something was removed, 0 if the second check spared it, or else a pair of an error and
                    # its reason.
                    if not isinstance(result, int):
                        _, reason = result
                    if result == 0:
                        counted_as = "spared"
                    elif result == 1:
                        counted_as = outcome
                    else:
                        counted_as = "failed"
                    counts[counted_as] += 1
                    self._files.expiries[counted_as] += 1
                await asyncio.sleep(_PAUSE_S)
        if counts["deleted"] or counts["aborted"]:
            logger.info("applied lifecycle rules", {"bucket": bucket, **counts})
        if reason:
            message = "lifecycle rules cannot remove some objects or uploads: set the rules as a user who can delete them"
            logger.warning(message, {"bucket": bucket, "failed": counts["failed"], "reason": reason})

    async def _uploads(self, bucket: str) -> AsyncIterator[list[Expire]]:
        """Yield the removals of a bucket's expired uploads, a page at a time."""
        lifecycle = self._state.lifecycle(bucket)
        uploads = self._files.machine.multipart.uploads_in(bucket)
        while page := list(islice(uploads, BATCH_CHANGES_MAX)):
            yield [
                ExpireUpload(bucket, upload.key, keys.key_path(bucket, upload.key), self._agreed_ms, upload.id)
                for upload in page
                if lifecycle.aborts(upload.key, upload.started_ms, self._agreed_ms, self._state.DAY_MS)
            ]

    async def _objects(self, bucket: str, resume_after: str) -> AsyncIterator[list[Expire]]:
        """Yield the removals of a bucket's expired objects, a page at a time, and record the scan's position now and then."""
        files = self._files
        for prefix in self._state.lifecycle(bucket).prefixes():
            if prefix < resume_after[: len(prefix)]:  # an earlier scan has finished this prefix
                continue
            after: str | None = resume_after
            while after is not None:
                listing = Listing(files.machine, files.superuser, None, Query(bucket, prefix, "", after, BATCH_CHANGES_MAX))
                page = None
                # `advance` does a bounded amount of work, and returns None until the page is complete. The rules can change in
                # between.
                while page is None:
                    await asyncio.sleep(0)
                    lifecycle = self._state.lifecycle(bucket)
                    if not lifecycle.rules:  # The rules or the bucket were deleted.
                        return
                    page = listing.advance()
                yield [change for listed in page.objects if (change := self._expiry_of(lifecycle, bucket, listed.key))]
                after = page.next_after
                if files.env.loop.time() - self._recorded_s >= _RECORD_EVERY_S:
                    await files.sender.send(RecordExpiryScan(self._agreed_ms, bucket, after or prefix))
                    self._recorded_s = files.env.loop.time()

    def _expiry_of(self, lifecycle: Lifecycle, bucket: str, key: str) -> ExpireObject | None:
        """Return the change that deletes an object, or None if it has not expired."""
        objects = self._files.machine.objects
        # A file that was written through another protocol may have a name that is no valid S3 key. It never expires.
        with suppress(FilesError):
            path = keys.key_path(bucket, key)
            node = objects.object_at(objects.resolve(self._files.superuser, path), path)
            if node is not None and self._state.is_due(lifecycle, key, node, self._agreed_ms):
                return ExpireObject(bucket, key, path, self._agreed_ms, fingerprint(node))
        return None
