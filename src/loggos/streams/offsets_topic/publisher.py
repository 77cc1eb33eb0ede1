"""Writes `__consumer_offsets`, on the broker that leads its only partition.

The tables on the metadata log are the truth, and no commit waits for this topic. A new leader reads its log, appends what differs
from the tables, and then appends their changes. So a failover, a restore or an unclean election needs no special case. Values
never go back in time, because a leader has applied the metadata log up to its election, and its predecessor stopped there.

One batch is in flight at a time. Commits to one key that are applied meanwhile become one record, as if compacted at once.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from loggos.base.errors import StorageError
from loggos.base.limits import STREAMS_BATCH_BYTES_MAX
from loggos.base.timeouts import is_set_within
from loggos.protocols.kafka.errors import Code, KafkaError
from loggos.streams.log.batch_header import CONTROL, CorruptRecordsError, batches
from loggos.streams.log.record_codec import record_batch, records_of, value_and_headers
from loggos.streams.offsets_topic.changes import GroupChanges, KeyValue
from loggos.streams.replicas.partition import AppendResult, LocalReplica

if TYPE_CHECKING:
    from loggos.streams.broker import Broker

logger = logging.getLogger(__name__)

_STEP_KEYS: Final = 500  # compared before other tasks run
_STEP_BYTES: Final = 64 << 10  # read or appended before other tasks run
_READER_WAIT_S: Final = 5  # well below the clients' request timeouts
_RETRY_S: Final = 5  # after a disk error


class OffsetsPublisher:
    """Keeps the partition equal to the tables of groups, for one leader epoch."""

    def __init__(self, broker: Broker, replica: LocalReplica) -> None:
        self._broker = broker
        self._replica = replica
        self._leader_state = replica.leader_state
        self._changes = GroupChanges(broker.machine)
        self._has_work = asyncio.Event()
        self._next_pass_done = asyncio.Event()
        broker.context.env.spawner.spawn(self._run(), "publish-offsets")

    @property
    def is_leading(self) -> bool:
        """Whether the leader epoch of this publisher still lasts."""
        return self._replica.leader_state is self._leader_state

    def on_changes(self) -> None:
        """Publish what a batch of the metadata log has changed, or stop if it has ended the leadership."""
        if self._changes.is_pending or not self.is_leading:
            self._has_work.set()

    def on_restored(self) -> None:
        """Compare everything, because a snapshot has replaced the tables."""
        self._changes.must_compare_all = True
        self._has_work.set()

    async def flush(self) -> bool:
        """Wait until consumers can read all the changes that this broker has applied. Return False if that takes too long."""
        self._has_work.set()
        if not await is_set_within(self._next_pass_done, _READER_WAIT_S):
            return False
        return self.is_leading

    async def _run(self) -> None:
        while self.is_leading:
            try:
                await self._replay_log()
                await self._follow_tables()
            except (KafkaError, CorruptRecordsError, StorageError, OSError) as error:
                if self.is_leading:
                    advice = "if this lasts, delete the topic, which its next reader rebuilds"
                    logger.error("cannot update __consumer_offsets: %s; %s", error, advice)
                    await asyncio.sleep(_RETRY_S)
                    self._changes.close()
                    self._changes = GroupChanges(self._broker.machine)
        self._changes.close()
        self._next_pass_done.set()

    async def _replay_log(self) -> None:
        await self._commit([])
        log = self._replica.log
        offset = log.start
        while self.is_leading and offset < log.end:
            found = await self._replica.read(offset, _STEP_BYTES, log.end)
            if not found.chunks:
                raise CorruptRecordsError(f"offset {offset} cannot be read")
            for chunk in found.chunks:
                for at, batch in batches(chunk):
                    for record in () if batch.attributes & CONTROL else records_of(chunk, batch, STREAMS_BATCH_BYTES_MAX, at):
                        assert record.key is not None
                        self._changes.replay(record.key, value_and_headers(record)[0])
            offset = found.end
            await asyncio.sleep(0)

    async def _follow_tables(self) -> None:
        while self.is_leading:
            self._has_work.clear()
            done = self._next_pass_done
            self._next_pass_done = asyncio.Event()
            await self._publish_changes()
            done.set()
            await self._has_work.wait()

    async def _publish_changes(self) -> None:
        clock_offset_ms = self._broker.clock.wall_ms() - self._broker.context.log.cluster_ms
        records = []
        size = 0
        for count, record in enumerate(self._changes.take(clock_offset_ms), 1):
            if record is not None:
                records.append(record)
                size += len(record[0]) + len(record[1] or b"")
            if size >= _STEP_BYTES:
                await self._commit(records)
                records = []
                size = 0
            elif count % _STEP_KEYS == 0:
                await asyncio.sleep(0)
        await self._commit(records)

    async def _commit(self, records: list[KeyValue]) -> None:
        """Append any records, and wait until the whole log is below the high watermark. Raises KafkaError."""
        if not self.is_leading:
            raise KafkaError(Code.NOT_LEADER_OR_FOLLOWER, "the partition has another leader")
        if self._replica.log.write_error:
            raise KafkaError(Code.KAFKA_STORAGE_ERROR, self._replica.log.write_error)
        results: asyncio.Queue[AppendResult] = asyncio.Queue(1)
        if records:
            self._replica.append_internal(record_batch(records, self._broker.clock.wall_ms()), results.put_nowait)
        else:
            self._replica.await_commit(self._replica.log.end, results.put_nowait)
        if code := Code((await results.get()).error):
            raise KafkaError(code, f"a write failed with {code.name}")
