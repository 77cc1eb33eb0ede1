"""Rebuilds a partition's producer state by reading its whole log.

This is needed after a truncation that removed more batches than the in-memory undo log covers.
"""

from __future__ import annotations

import asyncio

from loggos.base.limits import STREAMS_READ_BYTES
from loggos.streams.log.batch_header import batches
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.producers import Producers


async def rebuild_producers(log: PartitionLog) -> None:
    """Rebuild a partition's producer state by reading its whole log.

    Concurrent appends and truncations are taken into account.
    """
    while not log.producers.is_complete:
        stale = log.producers
        truncations = log.producers.truncations
        offset = log.start
        rebuilt = Producers()
        if offset:
            rebuilt.reset()
        while offset < log.end and stale.truncations == truncations and log.producers is stale:
            found = log.read_cached(offset, STREAMS_READ_BYTES, log.end) or await log.read(
                offset, STREAMS_READ_BYTES, log.flushed
            )
            for chunk in found.chunks:
                for at, batch in batches(chunk):
                    rebuilt.appended(batch, chunk, at)
            offset = found.end
            if not found.chunks:  # the batch is still being written, or was deleted
                break
        if offset >= log.end and stale.truncations == truncations and log.producers is stale:
            log.producers = rebuilt
        else:
            await asyncio.sleep(0)
