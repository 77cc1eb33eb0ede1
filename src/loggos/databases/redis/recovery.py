"""Recovers a Redis's data from its archive, before a replica without that data becomes the primary.

A replica that follows a primary copies from it, and needs none of this. The one that is about to become the primary looks at the
archive if its volume is empty, or has come from a backup. After `loggos volume restore` it goes to the last backup's bookmark,
and otherwise to the archive's end. A copy that the volume has brought is kept unless the archive is newer.

A Redis never starts empty for lack of an answer: it waits while the archive cannot be read, or lacks data that it should have.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from pathlib import Path
from time import monotonic
from typing import Final

from loggos.databases.redis.archive import Bucket, Listing, Point
from loggos.databases.redis.connection import RedisError
from loggos.databases.redis.election import EMPTY, Position
from loggos.databases.redis.instance import Instance
from loggos.databases.redis.volume import Record, Volume
from loggos.fleet.managed.redis.names import archive_bucket

logger = logging.getLogger("loggos.redis")

RETRY_S: Final = 2.0
_DOWNLOAD: Final = "temp-archive.aof"  # Opening a volume deletes a file with such a name.


def choose_point(instance: Instance, record: Record, listing: Listing) -> Point | None:
    """Return the point to which an instance recovers, or None if it starts as it is. Raises RedisError if data is missing."""
    name = instance.name
    origin = instance.origin if record.volume != instance.own.volume else ""
    # A cache has an archive only from before it became one, which is outdated unless the last backup refers to it.
    point = listing.last_backup() if origin == "volume" or instance.is_cache else listing.latest()
    if record.position != EMPTY:
        if point is None:
            return None
        # The copy is a stopped replica's whole volume, or else a dump.
        is_newer = point.chain.epoch > record.position.epoch if record.witnessed_ms else point.complete_ms > record.dumped_ms
        return point if is_newer else None
    if point is None and listing.latest():
        raise RedisError(
            f"The archive /{archive_bucket(name)} lacks the state of the last backup. "
            f"To continue without that state, run `loggos volume rm {name} --start-empty`."
        )
    if point is None and listing.chains:
        raise RedisError(
            f"The archive /{archive_bucket(name)} has no whole copy to recover from. To start without the data, run "
            f"`loggos fleet stop {name}`, `loggos volume rm {name}` and `loggos db delete-archive {name}`, and apply again."
        )
    if point is None and origin:
        raise RedisError(
            f"The backup has neither a snapshot nor an archive of {name}. "
            f"To start without the data, run `loggos volume rm {name} --start-empty`."
        )
    return point


class Recovery:
    """The recovery of one replica. `bucket` is None if the replica has no archive."""

    def __init__(self, bucket: Bucket | None, volume: Volume, folder: Path) -> None:
        self._bucket = bucket
        self._volume = volume
        self._download = folder / _DOWNLOAD
        self._attempt: asyncio.Future[Point | None] | None = None
        self._is_cancelled = threading.Event()
        self._is_done = False
        self._retry_s = 0.0
        self._obstacle = ""

    def is_needed(self, instance: Instance) -> bool:
        """Return whether the replica must `advance` before it may become the primary."""
        record = self._volume.record
        is_restored = bool(instance.origin) and record.volume != instance.own.volume
        is_empty = record.position == EMPTY and self._bucket is not None and not instance.is_cache
        return not self._is_done and (is_restored or is_empty)

    def advance(self, instance: Instance) -> str:
        """Begin or finish an attempt, while Redis is stopped. Return a sentence that says why the replica still waits, or ""."""
        attempt = self._attempt
        if attempt is None and monotonic() >= self._retry_s:
            self._is_cancelled.clear()
            self._attempt = asyncio.get_running_loop().run_in_executor(None, self._fetch, instance)
        if attempt is None or not attempt.done():
            if self._download.exists():
                return f"Replica {instance.own.replica} is recovering the data from /{archive_bucket(instance.name)}."
            return self._obstacle
        self._attempt = None
        try:
            point = attempt.result()
            if not self._is_cancelled.is_set():
                self._finish(instance, point)
            self._obstacle = ""
        except RedisError as error:
            self._obstacle = str(error)
        except OSError as error:
            self._obstacle = f"The archive /{archive_bucket(instance.name)} may have the data, but cannot be recovered: {error}."
        self._download.unlink(missing_ok=True)
        self._retry_s = monotonic() + RETRY_S
        return self._obstacle

    def cancel(self) -> None:
        """Give up, because there is a primary or the launcher stops. A later need begins afresh."""
        self._is_done = False
        if self._attempt is not None and not self._is_cancelled.is_set():
            self._is_cancelled.set()
            self._attempt.add_done_callback(self._discard)

    def _discard(self, attempt: asyncio.Future[Point | None]) -> None:
        if not attempt.cancelled():
            attempt.exception()  # so that asyncio does not log it
        self._download.unlink(missing_ok=True)

    def _fetch(self, instance: Instance) -> Point | None:
        """Download what the replica should start with, and return its point. This blocks, and raises RedisError or OSError."""
        listing = Listing({}) if self._bucket is None else Listing.of(self._bucket)
        point = choose_point(instance, self._volume.record, listing)
        if point is None or self._bucket is None:
            return None
        with self._download.open("wb") as file:
            for data in listing.content(self._bucket, point):
                if self._is_cancelled.is_set():
                    return None
                file.write(data)
            file.flush()
            os.fsync(file.fileno())
        return point

    def _finish(self, instance: Instance, point: Point | None) -> None:
        volume = self._volume
        if point is not None:
            logger.info("the data comes from the archive: %d bytes of %s", point.end, point.chain.name)
            # The position must not fall, or another replica would be chosen.
            volume.replace_data(self._download, max(volume.record.position, Position(point.chain.epoch, 1)))
        volume.record.volume = instance.own.volume
        self._is_done = True
