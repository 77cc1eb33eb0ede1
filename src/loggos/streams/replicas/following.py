"""The other end of link.py: a connection from a broker that leads partitions of which this one has replicas.

Rules:
- What is flushed is said only once it is on this disk, and in the order in which it came.
- Nothing is taken for a partition before it was opened under the leader epoch that the log of the cell shows here. An older one
  is refused; a newer one waits until the log has told it.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from typing import NamedTuple, Protocol, cast

import msgspec

from loggos.base.errors import PeerError
from loggos.base.limits import REPLICA_FRAME_BYTES_MAX
from loggos.base.ports import Buffer
from loggos.node.frames import Frames
from loggos.node.wire import frame
from loggos.streams.log.batch import BadRecords, Batch, batches, check
from loggos.streams.log.partition_log import PartitionLog
from loggos.streams.replicas.partition import Partition
from loggos.streams.replicas.wire import (
    COUNT,
    PROTOCOL,
    Held,
    Hello,
    Place,
    Type,
    decode_follows,
    decode_held,
    decode_hello,
    encode_end,
    place_of,
)
from loggos.streams.topics.records import PartitionKey

logger = logging.getLogger(__name__)


class Home(Protocol):
    """The broker."""

    @property
    def partitions(self) -> dict[PartitionKey, Partition]: ...

    def hello(self) -> Hello: ...


class _Due(NamedTuple):
    """What is said when this much of a log is on the disk. `log`: None for what waits for nothing, for it was refused. `count`:
    of frames; 0: `message` is said."""

    place: Place
    log: PartitionLog | None
    end: int
    frames: int
    message: tuple[Type, bytes, bytes] | None = None


def _append_across_start(log: PartitionLog, records: Buffer, batch: Batch) -> None:
    """Append the first batch of an empty log whose start offset is inside that batch, as DeleteRecords may leave it."""
    start = log.start
    if start != log.end or batch.end <= start:
        raise PeerError(f"the leader sent offset {batch.base} of {log.name}, whose log ends at {log.end}")
    log.begin_at(batch.base)
    log.append(records, batch)
    log.delete_before(start)


class Following(asyncio.BufferedProtocol):
    """`gone(self)` is called when the connection is closed."""

    def __init__(self, home: Home, gone: Callable[[Following], None]) -> None:
        self._home, self._gone = home, gone
        self._opened: dict[PartitionKey, Place] = {}
        self._early: dict[PartitionKey, tuple[Place, Held]] = {}  # opened under an epoch that the log has not told here yet
        self._due: deque[_Due] = deque()
        self._count = 0
        self._is_known = False
        self._frames = Frames(self._received, Type)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._frames.place()

    def buffer_updated(self, nbytes: int) -> None:
        try:
            self._frames.filled(nbytes)
        except (PeerError, BadRecords) as error:
            logger.warning("replication connection closed", {"why": str(error)})
            self._transport.abort()

    def connection_lost(self, error: Exception | None) -> None:
        self._gone(self)

    def close(self) -> None:
        self._transport.abort()

    def _say(self, kind: Type, *body: Buffer) -> None:
        self._transport.writelines(frame(kind, *body))

    def welcome(self) -> None:
        """Say who this broker is, and whether its disk has room."""
        if self._is_known:
            self._say(Type.WELCOME, msgspec.json.encode(self._home.hello()))

    # --- what the leader says ------------------------------------------------------------------------------------------------

    def _received(self, kind: Type, body: memoryview) -> None:
        if not self._is_known:
            own, hello = self._home.hello(), decode_hello(body) if kind is Type.HELLO else None
            if hello is None or (hello.protocol, hello.cell) != (PROTOCOL, own.cell):
                raise PeerError("whoever dials is no broker of this cell")
            self._is_known = True
            self._frames.size_max = REPLICA_FRAME_BYTES_MAX
            self.welcome()
            return
        place, rest = place_of(body)
        if kind is Type.OPEN:
            self._open(place, decode_held(rest))
        elif kind is Type.RECORDS:
            self._count += 1
            self._append(place, rest)
        else:
            raise PeerError(f"a leader sent {kind.name}")

    def _open(self, place: Place, held: Held) -> None:
        self._early.pop(place.key, None)
        if self._opened.pop(place.key, None) is not None:
            self._due = deque([due._replace(log=None) if due.place.key == place.key else due for due in self._due])
        partition = self._home.partitions.get(place.key)
        if partition is None or partition.row.leader_epoch < place.epoch:
            self._early[place.key] = place, held
        elif partition.row.leader_epoch == place.epoch and partition.leading is None:
            end = partition.follow(held)
            self._opened[place.key] = place
            self._due.append(_Due(place, partition.log, end, 0, (Type.OPENED, place.packed(), encode_end(end))))
            self.flushed()

    def look(self) -> None:
        """The log of the cell has told more: other leaders, or what an early one waits for."""
        for place in list(self._opened.values()):
            if not self._is_open(place):
                self._refuse(place)
        for place, held in list(self._early.values()):
            self._open(place, held)
        self.flushed()

    def _is_open(self, place: Place) -> bool:
        partition = self._home.partitions.get(place.key)
        return partition is not None and partition.row.leader_epoch == place.epoch and self._opened.get(place.key) == place

    def _append(self, place: Place, rest: memoryview) -> None:
        follows, safe, records = decode_follows(rest)
        partition = self._home.partitions[place.key] if self._is_open(place) else None
        if partition is None or follows != partition.log.end:
            self._refuse(place)
            self._due.append(_Due(place, None, 0, self._count))
            self.flushed()
            return
        log = partition.log
        for at, batch in batches(records):
            check(records, at, batch)
            if batch.base < log.end:
                _append_across_start(log, records[at : at + batch.size], batch)
            else:
                log.append(records[at : at + batch.size], batch)
        if log.sparse_end > follows:  # the leader may have compacted all that is committed
            log.sparse_end = max(log.sparse_end, safe)
        partition.heard_safe(safe)
        self._due.append(_Due(place, log, log.end, self._count))
        if log.is_in_memory:
            self.flushed()

    def _refuse(self, place: Place) -> None:
        """Nothing that comes for it counts before it is opened anew."""
        if self._opened.pop(place.key, None) is not None:
            self._say(Type.REFUSED, place.packed())

    # --- what is on this disk ------------------------------------------------------------------------------------------------

    def flushed(self) -> None:
        """More is on the disk, or may be. What is not open any more was refused: the count passes it, and says nothing of it."""
        due, count = self._due, 0
        while due and self._is_done(due[0]):
            done = due.popleft()
            if done.message is None:
                count = done.frames
            elif self._is_open(done.place):
                if count:
                    self._say(Type.FLUSHED, COUNT.pack(count))
                    count = 0
                self._say(done.message[0], *done.message[1:])
        if count:
            self._say(Type.FLUSHED, COUNT.pack(count))

    def _is_done(self, due: _Due) -> bool:
        return due.log is None or due.log.flushed >= due.end or due.log.held >= due.end or not self._is_open(due.place)
