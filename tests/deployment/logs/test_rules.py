"""The format of a topic of logs, and who may use it."""

import gzip

import pytest

from loggos.deployment.logs.batches import DISORDER_MS, LATE_RANGES_MAX, Checkpoint, StoredBatch, encode_batch
from loggos.fleet.logs.entries import NOTICES, Filter, Position
from loggos.security.grants import Grant, Operation, Principal, ResourceType
from loggos.security.indexed_rights import IndexedRights
from loggos.security.log_topics import log_topic
from loggos.streams.log.batch_header import HEADER_BYTES, CorruptRecordsError, check_crc, header
from loggos.streams.log.compression import DecompressedTooLarge, _gunzip
from loggos.streams.log.record_codec import check_records, single_record_batch
from tests.deployment.logs.kit import entry

FLEET, TOPIC, GROUP = ResourceType.FLEET, ResourceType.TOPIC, ResourceType.GROUP
SHOP = log_topic("shop")
TEXTS = ["plain", 'a "quoted" \\ path', "two\n  lines", "ÄRGER in İzmir", "tab\tand \x00"]


def stored(data):
    check_crc(data, 0, header(data))
    return StoredBatch(header(data), memoryview(data)[HEADER_BYTES:])


@pytest.mark.parametrize("copies", [1, 100])
def test_a_batch_gives_back_its_entries_and_its_checkpoint(copies):
    entries = [entry(1_000_123 + 700 * at, text, at) for at, text in enumerate(TEXTS * copies)]
    checkpoint = Checkpoint(Position(3, {2: (1, 2, 3)}), 7).with_batch(entries, 40)
    batch = stored(encode_batch(entries, checkpoint, 40))
    assert (batch.entries(Filter()), batch.checkpoint(), batch.header.sequence) == (entries, checkpoint, 40)
    body = gzip.decompress(batch.body) if copies > 1 else batch.body
    assert batch.header.first_ms + check_records(body, batch.header, len(entries)) == entries[-1].time_us // 1000


@pytest.mark.parametrize("ignores_case", [False, True])
@pytest.mark.parametrize("text", ['"quoted" \\', "two\n", "ärger", "ÄRGER", "İZMIR", "\t", "PLAIN", "stdout", "absent"])
def test_testing_a_whole_batch_for_a_text_misses_no_entry(text, ignores_case):
    entries = [*(entry(at, each) for at, each in enumerate(TEXTS)), entry(9, "5 lines were dropped", stream=NOTICES)]
    wanted = Filter(texts=(text,), ignores_case=ignores_case)
    found = stored(encode_batch(entries, Checkpoint(), 0)).entries(wanted)
    assert list(filter(wanted.admits_text, found)) == list(filter(wanted.admits_text, entries))


def test_another_writer_s_batch_is_no_checkpoint():
    with pytest.raises(CorruptRecordsError, match="no node has written"):
        stored(single_record_batch(None, b"{}", 1)).checkpoint()


def test_every_late_batch_stays_in_one_of_a_few_ranges():
    checkpoint = Checkpoint()
    late = {}
    for offset in range(300):
        is_late = offset % 7 in (3, 4)
        time_ms = 1_000_000 + 10 * offset - is_late * (DISORDER_MS + 50 + offset)
        checkpoint = checkpoint.with_batch([entry(time_ms * 1000)], offset)
        late |= {offset: time_ms} if is_late else {}
    assert len(checkpoint.late) == LATE_RANGES_MAX
    assert all(any(start <= at < end and oldest <= ms for start, end, oldest in checkpoint.late) for at, ms in late.items())


def test_a_broker_without_codecs_reads_gzip_within_its_limit():
    body = memoryview(gzip.compress(b"x" * 100))
    assert _gunzip(body, 100) == b"x" * 100
    with pytest.raises(DecompressedTooLarge):
        _gunzip(body, 99)
    with pytest.raises(CorruptRecordsError):
        _gunzip(body[:-5], 100)


def grant(resource, name, operation=Operation.ALL, *, is_prefix=True, is_deny=False):
    return Grant("user:u", resource, name, operation, is_prefix, is_deny)


def rights(*grants):
    return IndexedRights(Principal("u", grants=grants))


READER = grant(FLEET, "shop.", Operation.READ)


@pytest.mark.parametrize(
    ("grants", "may_read"),
    [
        ([READER], True),
        ([grant(FLEET, "shop.", Operation.DEPLOY)], True),
        ([grant(FLEET, "*", is_prefix=False)], True),
        ([READER, *(grant(TOPIC, f"t{at}") for at in range(20))], True),
        ([READER, grant(FLEET, "shop.web", Operation.EXEC, is_deny=True), grant(FLEET, "shop2.", is_deny=True)], True),
        ([grant(FLEET, "shop.", Operation.DESCRIBE)], False),
        ([grant(FLEET, "shop.", is_prefix=False)], False),
        ([grant(FLEET, "shop.web"), grant(FLEET, "shop-staging.")], False),
        ([READER, grant(FLEET, "shop.payments", Operation.READ, is_prefix=False, is_deny=True)], False),
        ([READER, grant(TOPIC, SHOP, Operation.READ, is_deny=True)], False),
        ([grant(TOPIC, "*", is_prefix=False), grant(TOPIC, "_"), grant(TOPIC, SHOP, is_prefix=False)], False),
    ],
)
def test_only_a_reader_of_all_of_an_application_s_logs_reads_their_topic(grants, may_read):
    assert rights(*grants).allows(Operation.READ, TOPIC, SHOP) == may_read
    for operation in (Operation.WRITE, Operation.CREATE, Operation.DELETE, Operation.ALTER, Operation.ALTER_CONFIGS):
        assert not rights(*grants).allows(operation, TOPIC, SHOP)


def test_a_reader_has_the_groups_that_are_named_after_the_topic():
    assert rights(READER).allows(Operation.READ, GROUP, f"{SHOP}.vector")
    assert not any(rights(READER).allows(Operation.READ, GROUP, name) for name in ("vector", f"{SHOP}2.vector"))
    assert rights(grant(GROUP, "*", is_prefix=False)).allows(Operation.READ, GROUP, f"{SHOP}.vector")
