"""Creates, truncates, replaces and deletes segment files. writer.py appends to them."""

from __future__ import annotations

import logging
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import zip_longest

from loggos.base.errors import OutOfSpaceError
from loggos.base.interfaces import Disk
from loggos.streams.log.aborted_file import ABORTED
from loggos.streams.log.checkpoint import CheckpointFile
from loggos.streams.log.file_cache import FileCache
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.log.segment import INDEX, LOG, Segment, SegmentName

logger = logging.getLogger(__name__)


class SegmentManager:
    """Creates, truncates, replaces and deletes the segment files of all partitions on this broker.

    `version` is a counter that goes into the name of each segment file, so that no name is ever reused.
    """

    def __init__(self, disk: Disk, directory: str, files: FileCache, checkpoint: CheckpointFile) -> None:
        self._disk = disk
        self._directory = directory
        self._files = files
        self._checkpoint = checkpoint
        self.version = 0
        self.is_held: Callable[[], bool] = lambda: False  # whether a running backup forbids removing records
        self._obsolete: list[str] = []  # unused files to delete; the list survives a truncation that ran out of space

    async def roll(self, logs: Sequence[PartitionLog]) -> None:
        """Start a new segment in each log, at the next offset that it will write.

        Raises OutOfSpaceError if the disk is full. Then no log is rolled and no new file remains, since recovery would cut the
        active segment off at that file's base offset.
        """
        # read before waiting: a concurrent truncation is left to `apply_truncations`
        wanted = [(log, log.submitted) for log in logs]
        for log, segment in zip(logs, await self._create_all(wanted), strict=True):
            log.segments.append(segment)

    async def _create_all(self, wanted: Sequence[tuple[PartitionLog, int]]) -> list[Segment]:
        """Durably create an empty segment for each (log, base offset) in `wanted`.

        On OutOfSpaceError, none of them is left behind.
        """
        created = list[Segment]()
        try:
            for log, base in wanted:
                created.append(await self._create(log, base))
            if created:
                await self._disk.sync_dir(self._directory)
        except OutOfSpaceError:
            await self.remove([path for (log, _), made in zip(wanted, created, strict=False) for path in _paths(log, [made])])
            raise
        return created

    async def _create(self, log: PartitionLog, base: int | None) -> Segment:
        assert base is not None
        name = SegmentName(base, self.version)
        self.version += 1
        self._files.release(await self._files.acquire(name.path(log.name), create=True))
        return Segment(log.name, name)

    async def apply_truncations(self, logs: Sequence[PartitionLog]) -> None:
        """Make the pending truncations of these logs durable, by creating an empty segment at each truncation offset.

        A newer segment supersedes all older data from its base offset on, so no file is shortened.
        """
        await self._checkpoint.invalidate({log.name: log.start if log.reset_to is None else 0 for log in logs})
        changes = [(log, log.reset_to, log.truncate_to) for log in logs]
        restarting = [(log, log.segments[0].base) for log, begins_at, _ in changes if begins_at is not None and log.segments]
        for (log, _), emptied in zip(restarting, await self._create_all(restarting), strict=True):
            self._obsolete += _paths(log, log.segments)
            log.segments = [emptied]
        created = [await self._create(log, cut_to if at is None else at) for log, at, cut_to in changes]
        await self._disk.sync_dir(self._directory)
        for (log, begins_at, cut_to), segment in zip(changes, created, strict=True):
            ending = 0 if begins_at is not None else bisect_left(log.segments, segment.base, key=lambda each: each.base)
            if ending:
                await self._truncate(log, log.segments[ending - 1], segment.base)
            self._obsolete += _paths(log, log.segments[ending:])
            log.segments[ending:] = [segment]
            if (log.reset_to, log.truncate_to) == (begins_at, cut_to):
                log.reset_to = log.truncate_to = None
        await self._remove_obsolete()

    async def _remove_obsolete(self) -> None:
        obsolete, self._obsolete = self._obsolete, []
        await self.remove(obsolete)

    async def _truncate(self, log: PartitionLog, segment: Segment, end: int) -> None:
        """Make a segment end at the offset `end`, by reducing its valid size and its index. The file itself is not changed."""
        size, newest_ms = await log.reader.position(segment, end)
        index = await log.reader.index(segment)
        index.truncate(size)
        segment.size = size
        segment.newest_ms = newest_ms

    async def replace(self, log: PartitionLog, old: Sequence[Segment], new: Segment, written: str) -> None:
        """Replace adjacent segments with a compacted one. `written` is the temporary path of its complete, synced file."""
        await self._disk.rename(written, new.path)
        await self._disk.sync_dir(self._directory)
        first = log.segments.index(old[0])
        log.segments[first : first + len(old)] = [new]
        await self.remove(_paths(log, old))

    async def remove_oldest(self, logs: Mapping[PartitionLog, Sequence[Segment]]) -> None:
        """Delete the files of the given expired segments of each log.

        A log's oldest goes first, so that a crash leaves no gap.
        """
        for together in zip_longest(*[[_paths(log, [segment]) for segment in segments] for log, segments in logs.items()]):
            await self.remove([path for paths in together if paths is not None for path in paths])

    async def remove_all(self, logs: Sequence[PartitionLog]) -> None:
        """Delete every file of these logs.

        Each log is first truncated to nothing in one atomic step, so that a crash cannot leave a partly deleted log. That step
        needs a little space, and is skipped on a full disk.
        """
        stored = [log for log in logs if log.segments]
        for log in logs:
            log.detach()
            log.reset(log.start)
        if stored:
            try:
                await self.apply_truncations(stored)
            except OutOfSpaceError as error:
                logger.warning("partitions are removed without being emptied first: %s", error)
                await self._remove_obsolete()
        remaining = {log: log.segments for log in stored}
        for log in logs:
            log.segments = []
            log.reset_to = None
        await self.remove_oldest(remaining)
        if stored:
            await self.remove([log.name + ABORTED for log in stored])
        for log in logs:
            self._checkpoint.drop(log.name)

    async def remove(self, paths: Sequence[str]) -> None:
        """Delete these files durably. Reads that are in progress can finish."""
        for path in paths:
            self._files.forget(path)
            try:
                await self._disk.remove(path)
            except FileNotFoundError:  # a segment may have no index
                pass
        await self._disk.sync_dir(self._directory)


def _paths(log: PartitionLog, segments: Iterable[Segment]) -> list[str]:
    return [segment.name.path(log.name, kind) for segment in segments for kind in (INDEX, LOG)]
