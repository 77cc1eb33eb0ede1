"""Which records of a backed-up partition are restored, and how they are numbered."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from loggos.backups.partial_restore.batches import committed_batches, repack
from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.repository.manifest import BatchPiece, PartitionEntry
from loggos.streams.log.batch_header import HEADER_BYTES, TRANSACTIONAL, header, write_crc
from loggos.streams.log.batch_validation import validate_batch
from loggos.streams.log.markers import Marker, marker_batch
from loggos.streams.log.record_codec import records_of, single_record_batch, with_records
from loggos.streams.topics.settings import TopicSettings


def changed(batch, **fields):
    batch[:HEADER_BYTES] = replace(header(batch), **fields).packed()
    write_crc(batch)
    return batch


def decoded(batch):
    return list(records_of(batch, header(batch), 1 << 20))


@pytest.mark.parametrize(("committing", "expected"), [((), [b"b"]), ((1,), [b"b", b"c"])])
def test_a_transaction_without_a_marker_counts_only_if_it_was_committed(committing, expected):
    def sent(key, producer):
        return changed(single_record_batch(key, b"", 1), attributes=TRANSACTIONAL, producer=producer)

    ends = [marker_batch(1, 0, Marker(False, 0), 1), marker_batch(2, 0, Marker(True, 0), 1)]
    log = [sent(b"a", 1), sent(b"b", 2), *ends, sent(b"c", 1), sent(b"d", 2)]
    pieces = {BatchPiece("", len(batch), at, at + 1, 0): bytes(changed(batch, base=at)) for at, batch in enumerate(log)}
    backup = BackupReader(SimpleNamespace(read_piece=pieces.get), None)
    found = committed_batches(backup, PartitionEntry(b"", 0, "t", 0, len(log), 0, list(pieces)), committing)
    assert [decoded(data)[0].key for _, data in found] == expected


def test_the_gaps_of_compaction_are_closed_within_the_size_limit():
    singles = [single_record_batch(b"%d" % each, bytes(2000), 1000 - each) for each in range(100)]
    (whole,) = repack([(header(each), each) for each in singles], 0, TopicSettings())
    compacted = with_records(header(whole), decoded(whole)[1::2])
    settings = TopicSettings(max_message_bytes=10_000, loggos_record_validation="full")
    found = []
    for batch in repack([(header(compacted), compacted)], 0, settings):
        head = validate_batch(memoryview(batch), settings)
        assert [record.offset for record in decoded(batch)] == list(range(head.records))
        found += [(int(record.key), head.first_ms + record.time) for record in decoded(batch)]
    assert found == [(each, 1000 - each) for each in range(1, 100, 2)]
