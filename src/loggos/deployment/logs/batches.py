"""Encodes and decodes the Kafka record batches in which a node stores an application's log entries. This does no I/O.

Each node is the only writer of one partition of the application's topic. Each entry is one JSON record. The first record of a
batch also has a header with a *checkpoint*, which says how far the node's log files have been read. The entries and that position
are thus stored together or not at all, and the node keeps no state of its own.

A batch's sequence number is the offset at which its writer expects it. The broker's check for idempotent producers then makes
every append conditional: of two batches that continue from the same checkpoint, only one is stored.

A partition is roughly in the order of time, which searches rely on. A batch that breaks that order by more than DISORDER_MS is
*late*, and checkpoints list its offsets so that searches still find its entries.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from loggos.fleet.logs.entries import NOTICES, Entry, Filter, Position
from loggos.protocols.kafka.codec import put_varint
from loggos.streams.log.batch_header import CODECS, HEADER_BYTES, MAGIC, PREFIX, BatchHeader, CorruptRecordsError, write_crc
from loggos.streams.log.producers import SEQUENCES
from loggos.streams.log.record_codec import records_in, value_and_headers

CHECKPOINT_HEADER: Final = b"loggos.checkpoint"
PRODUCER_ID: Final = 1 << 62  # Brokers issue no id this large. A partition has one writer, so all nodes can use the same.
DISORDER_MS: Final = 5_000  # how much older than an earlier entry of its partition an entry may be, unless its batch is late
LATE_RANGES_MAX: Final = 16  # Beyond this, ranges are merged, which only makes some searches read more.
COMPRESSED_BYTES_MIN: Final = 2 << 10  # a smaller batch gains little
_GZIP: Final = CODECS.index("gzip")  # Every Kafka consumer can read this codec.
_GZIP_BITS: Final = 16 + zlib.MAX_WBITS  # Adding 16 selects the gzip format in zlib.


class LogRecord(msgspec.Struct, frozen=True, gc=False):
    """The JSON value of a record: one log entry. Its fields are the columns of the topic's declared schema."""

    workload: str
    release: int
    task: int
    node: int
    stream: str
    text: str
    time_us: int
    stream_offset: int


class LateRange(NamedTuple):
    """Offsets from `start` and before `end` whose entries may be as old as `oldest_ms`, as after an outage or a clock step."""

    start: int
    end: int
    oldest_ms: int


class Checkpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """The state of a partition up to and including one batch. The default is that of an empty partition."""

    position: Position = Position()  # how far the node's log files have been read
    begun_us: int = 0  # when the node's disk was first used, which identifies the disk to which the position refers
    newest_ms: int = 0  # the time of the newest entry so far
    late: tuple[LateRange, ...] = ()

    def with_batch(self, entries: Sequence[Entry], offset: int) -> Checkpoint:
        """Return the checkpoint after sorted entries that are appended at `offset`. The position is left as it is."""
        oldest_ms = entries[0].time_us // 1000
        late = list(self.late)
        if oldest_ms < self.newest_ms - DISORDER_MS:
            late.append(LateRange(offset, offset + len(entries), oldest_ms))
        _merge_closest(late)
        newest_ms = max(self.newest_ms, entries[-1].time_us // 1000)
        return Checkpoint(self.position, self.begun_us, newest_ms, tuple(late))


def _merge_closest(late: list[LateRange]) -> None:
    """Merge the two ranges with the smallest gap between them, if they touch or there are too many."""
    gaps = [(late[at + 1].start - late[at].end, at) for at in range(len(late) - 1)]
    if not gaps:
        return
    gap, at = min(gaps)
    if gap == 0 or len(late) > LATE_RANGES_MAX:
        first, second = late[at : at + 2]
        late[at : at + 2] = [LateRange(first.start, second.end, min(first.oldest_ms, second.oldest_ms))]


def encode_batch(entries: Sequence[Entry], checkpoint: Checkpoint, offset: int) -> bytes:
    """Return the batch of some sorted entries, which is valid only at this offset of its partition."""
    first_ms = entries[0].time_us // 1000
    body = bytearray()
    for number, entry in enumerate(entries):
        value = LogRecord(
            entry.workload, entry.release, entry.task, entry.node, entry.stream, entry.text, entry.time_us, entry.offset
        )
        record = bytearray(1)  # the attributes
        # Kafka's varints are zigzag-encoded: n >= 0 is written as 2 * n, and -1 as 1. These two are the deltas of time and
        # offset.
        put_varint(record, 2 * (entry.time_us // 1000 - first_ms))
        put_varint(record, 2 * number)
        record.append(1)  # a null key
        _put_bytes(record, msgspec.json.encode(value))
        if number:
            record.append(0)  # no headers
        else:
            record.append(2)  # one header
            _put_bytes(record, CHECKPOINT_HEADER)
            _put_bytes(record, msgspec.json.encode(checkpoint))
        _put_bytes(body, record)
    codec = _GZIP if len(body) >= COMPRESSED_BYTES_MIN else 0
    stored = zlib.compress(body, 1, _GZIP_BITS) if codec else body
    head = BatchHeader(
        base=0,
        length=HEADER_BYTES - PREFIX + len(stored),
        epoch=0,
        magic=MAGIC,
        crc=0,
        attributes=codec,
        last_delta=len(entries) - 1,
        first_ms=first_ms,
        last_ms=entries[-1].time_us // 1000,
        producer=PRODUCER_ID,
        producer_epoch=0,
        sequence=offset % SEQUENCES,
        records=len(entries),
    )
    batch = bytearray(head.packed()) + stored
    write_crc(batch)
    return bytes(batch)


def _put_bytes(out: bytearray, data: bytes | bytearray) -> None:
    put_varint(out, 2 * len(data))
    out += data


class StoredBatch(NamedTuple):
    """A batch as it was fetched. Its methods raise CorruptRecordsError if `encode_batch` has not produced it."""

    header: BatchHeader
    body: memoryview

    def checkpoint(self) -> Checkpoint:
        """Return the state of the partition at the batch's end."""
        _, headers = value_and_headers(next(records_in(memoryview(self._expanded()), self.header)))
        try:
            return msgspec.json.decode(dict(headers).get(CHECKPOINT_HEADER) or b"", type=Checkpoint)
        except msgspec.MsgspecError:
            raise CorruptRecordsError(f"the batch at offset {self.header.base} has no checkpoint") from None

    def entries(self, wanted: Filter) -> list[Entry]:
        """Return a superset of the entries that contain one of the filter's texts. Most other entries are not even decoded."""
        body = self._expanded()
        texts = [text.lower() if wanted.ignores_case else text for text in wanted.texts]
        # Search the raw bytes for the texts as JSON spells them, without the quotes. The node's own notices, such as of dropped
        # lines, are always returned.
        needles = [msgspec.json.encode(text)[1:-1] for text in texts] + [b'"stream":"%s"' % NOTICES.encode()]

        def may_match(data: bytes) -> bool:
            if wanted.ignores_case:
                data = data.lower() if data.isascii() else data.decode(errors="ignore").lower().encode()
            return any(needle in data for needle in needles)

        if texts and not may_match(body):
            return []
        entries = []
        for record in records_in(memoryview(body), self.header):
            if not texts or may_match(bytes(record.whole)):
                value, _ = value_and_headers(record)
                row = _DECODER.decode(value or b"")
                entries.append(
                    Entry(row.time_us, row.task, row.stream, row.stream_offset, row.node, row.workload, row.release, row.text)
                )
        return entries

    def _expanded(self) -> bytes:
        """Return the batch's records, decompressed."""
        if self.header.producer != PRODUCER_ID or self.header.codec not in (0, _GZIP):
            raise CorruptRecordsError(f"no node has written the batch at offset {self.header.base}")
        try:
            return zlib.decompress(self.body, _GZIP_BITS) if self.header.codec else bytes(self.body)
        except zlib.error as error:
            raise CorruptRecordsError(f"the batch at offset {self.header.base} is damaged: {error}") from None


_DECODER: Final = msgspec.json.Decoder(LogRecord)
