"""Fetch, ListOffsets and DeleteRecords, and the checks that background work gets done.

Sources in Apache Kafka: ReplicaManager.readFromLog, DelayedFetch, Partition.fetchOffsetForTimestamp, KIP-74 and KIP-98.
"""

from __future__ import annotations

from typing import Any

from loggos.protocols.kafka.errors import Code
from tests.streams.model import steps
from tests.streams.model.batches import ABORT_KEY, CONTROL, Fetched, decode
from tests.streams.model.client import Exchange, Mismatch, expect, expect_code
from tests.streams.model.differences import Difference
from tests.streams.model.partition import Partition
from tests.streams.model.state import UNKNOWN_ID, Model

EARLIEST, LATEST, MAX_TIMESTAMP = -2, -1, -3
SHORT_WAIT_MS, LONG_WAIT_MS = 20, 15_000


def _offset(partition: Partition, position: str) -> int:
    start = partition.deleted_before
    end = partition.end
    inside = {"second": start + 1, "middle": (start + end) // 2, "last": max(end - 1, 0)}
    return {"start": start, "end": end, "beyond": end + 50, "zero": 0, **inside}[position]


def _note_start(partition: Partition, start: int, api: str) -> None:
    expect(start >= partition.start, f"{api} shows a log start offset that is too low", (start, partition.start))
    expect(start <= partition.expirable_before, f"{api} shows that records were deleted early", start)
    partition.start = start


def fetch(model: Model, step: steps.Fetch) -> Exchange:
    first = model.partition(step)
    wanted = {each: _offset(each, step.position) for each in (model.neighbours(first) if step.spread else [first])}
    return _fetch(model, step, wanted, [])


def _fetch(model: Model, step: steps.Fetch, wanted: dict[Partition, int], result: list[Fetched]) -> Exchange:
    """Adds the batches of the response to `result`."""
    first = next(iter(wanted))
    available = sum(min(_available(each, offset, step.isolation), step.partition_bytes) for each, offset in wanted.items())
    is_ready = 0 < step.min_bytes <= min(available, step.max_bytes)
    partitions = [
        {"partition": each.index, "fetch_offset": offset, "partition_max_bytes": step.partition_bytes}
        for each, offset in wanted.items()
    ]
    message = {
        "max_wait_ms": LONG_WAIT_MS if is_ready else SHORT_WAIT_MS,
        "min_bytes": step.min_bytes,
        "max_bytes": step.max_bytes,
        "isolation_level": step.isolation,
        "session_id": step.session_id,
        "topics": [{"topic": first.topic, "topic_id": first.topic_id, "partitions": partitions}],
    }
    sent_ms = model.now_ms()

    def check(response: Any) -> None:
        model.allow_background_work()
        expect_code(response.error_code, Code.NONE, "Fetch without a session")
        is_intact = not any(each.removable or each.expirable_before > offset for each, offset in wanted.items())
        expect(model.now_ms() - sent_ms < LONG_WAIT_MS or not is_intact, "Fetch waits although min_bytes are there", available)
        answers = {each.partition_index: each for topic in response.responses for each in topic.partitions}
        for partition, offset in wanted.items():
            if _check_position(model, partition, offset, answers[partition.index], step.isolation):
                batches = _check_records(partition, offset, answers[partition.index], step.isolation, is_first=not result)
                is_exempt = not result and len(batches) == 1  # the first batch is returned whatever its size
                result.extend(batches)
                is_within = sum(each.size for each in batches) <= step.partition_bytes
                is_within &= not batches or sum(each.size for each in result) <= step.max_bytes
                expect(is_exempt or is_within, "Fetch exceeds its size limits", [each.size for each in result])

    return Exchange(first.leader, "Fetch", message, check)


def _available(partition: Partition, offset: int, isolation: int) -> int:
    """A lower bound on the bytes that can be read from this offset. Background work could lower it during the wait."""
    if partition.has_policy("compact") or partition.config.keys() & {"retention.ms", "retention.bytes"} or partition.removable:
        return 0
    return sum(each.size for each in partition.batches if offset <= each.last < partition.limit(isolation))


def _check_position(model: Model, partition: Partition, offset: int, answer: Any, isolation: int) -> bool:
    version = model.client.version("Fetch")
    if not model.exists(partition):
        is_unknown_id = version >= 13 and partition.topic_id == UNKNOWN_ID
        expected = Code.UNKNOWN_TOPIC_ID if is_unknown_id else Code.UNKNOWN_TOPIC_OR_PARTITION
        expect_code(answer.error_code, expected, "Fetch of a missing partition")
        return False
    allowed = {Code.NONE} if partition.start <= offset <= partition.end else set()
    if not partition.expirable_before <= offset <= partition.end:
        allowed.add(Code.OFFSET_OUT_OF_RANGE)
    expect_code(answer.error_code, allowed, "Fetch", (offset, partition.start, partition.end))
    if answer.error_code:
        return False
    if version >= 5:
        _note_start(partition, answer.log_start_offset, "Fetch")
    expect(answer.high_watermark == partition.end, "Fetch has another high watermark", (answer.high_watermark, partition.end))
    is_stable = partition.limit(1) <= answer.last_stable_offset <= partition.limit(1, partition.expirable_before)
    expect(is_stable, "Fetch has another last stable offset", (answer.last_stable_offset, partition.limit(1)))
    expect(answer.records is not None, "Fetch returns null for no records")
    return True


def _check_records(partition: Partition, offset: int, answer: Any, isolation: int, *, is_first: bool) -> list[Fetched]:
    try:
        batches = list(decode(bytes(answer.records)))
    except ValueError as error:
        raise Mismatch(f"Fetch returns a batch that cannot be read: {error}") from None
    limit = answer.last_stable_offset if isolation else partition.end
    found = {at: record for batch in batches for at, record in batch.records.items() if at >= offset}
    expect(list(found) == sorted(found) and all(at < limit for at in found), "Fetch returns wrong offsets", list(found))
    expect(partition.gone.isdisjoint(found), "a record that was compacted or deleted is back", partition.gone & found.keys())
    must_progress = is_first and offset >= partition.expirable_before  # retention can delete a segment during the read
    reached = batches[-1].last + 1 if batches else limit if must_progress else offset
    missing = set()
    for at, record, batch in partition.records():
        if at in found:
            is_equal = found[at].key == record.key if batch.is_marker else found[at] == record
            expect(is_equal, "Fetch returns another record", (at, found[at][:2], record[:2]))
        elif offset <= at < reached:
            expect(partition.may_be_missing(at), "Fetch skips a record", (at, record[:2]))
            missing.add(at)
    partition.note_gone({at for at in missing if at >= partition.expirable_before})
    if isolation:
        _check_aborted(partition, batches, answer.aborted_transactions or [], offset)
    return batches


def _check_aborted(partition: Partition, batches: list[Fetched], aborted: list[Any], offset: int) -> None:
    """Filter as a read_committed consumer does: exactly the aborted records must be dropped."""
    outcomes = {at: batch.outcome for at, _, batch in partition.records()}
    pending = sorted((each.first_offset, each.producer_id) for each in aborted)
    aborting = set()
    for batch in batches:
        while pending and pending[0][0] <= batch.last:
            aborting.add(pending.pop(0)[1])
        if batch.attributes & CONTROL:
            if any(record.key == ABORT_KEY for record in batch.records.values()):
                aborting.discard(batch.producer.id)
            continue
        is_dropped = batch.producer.is_transactional and batch.producer.id in aborting
        for at in batch.records:
            is_right = at < offset or outcomes[at] == "open" or is_dropped == (outcomes[at] == "aborted")
            expect(is_right, "read_committed treats a record wrongly", (at, outcomes[at], aborted))


def list_offsets(model: Model, step: steps.ListOffsets) -> Exchange:
    partition = model.partition(step)
    version = model.client.version("ListOffsets")
    isolation = step.isolation if version >= 2 else 0
    times = [record.timestamp for _, record, _ in partition.records()] or [0]
    record_ms = max(times[step.record % len(times)], 0)
    by_time = {"zero": 0, "record": record_ms, "after record": record_ms + 1}
    target = {"earliest": EARLIEST, "latest": LATEST, "max": MAX_TIMESTAMP if version >= 7 else 0, **by_time}[step.target]

    def check(response: Any) -> None:
        model.allow_background_work()
        answer = response.topics[0].partitions[0]
        expect_code(answer.error_code, Code.NONE if model.exists(partition) else Code.UNKNOWN_TOPIC_OR_PARTITION, "ListOffsets")
        if answer.error_code:
            return
        if target == EARLIEST:
            _note_start(partition, answer.offset, "ListOffsets")
        elif target == LATEST:
            is_right = partition.limit(isolation) <= answer.offset <= partition.limit(isolation, partition.expirable_before)
            expect(is_right, "ListOffsets has another latest offset", (answer.offset, partition.limit(isolation)))
        else:
            _check_lookup(model, partition, target, isolation, answer)

    topics = [{"name": partition.topic, "partitions": [{"partition_index": partition.index, "timestamp": target}]}]
    return Exchange(partition.leader, "ListOffsets", {"replica_id": -1, "isolation_level": isolation, "topics": topics}, check)


def _check_lookup(model: Model, partition: Partition, target: int, isolation: int, answer: Any) -> None:
    is_irregular = partition.deleted_before or any(each.newest_ms < 0 for each in partition.batches)
    if is_irregular and model.differs(Difference.TIME_LOOKUP):
        return
    records = partition.records()
    markers = {at for at, _, batch in records if batch.is_marker}  # their exact times are the broker's choice
    times = {at: record.timestamp for at, record, _ in records if at not in markers}
    certain = {at: ms for at, ms in times.items() if not partition.may_be_missing(at) and at < partition.limit(isolation)}
    detail = (target, answer, partition.start, times)
    if answer.offset >= 0:
        is_there = answer.offset >= partition.start and answer.offset not in partition.gone
        is_there &= answer.offset in markers or times.get(answer.offset) == answer.timestamp
        expect(is_there and answer.timestamp >= target, "a lookup by time returns a wrong record", detail)
    if target != MAX_TIMESTAMP:
        better = [at for at, ms in certain.items() if ms >= target and not 0 <= answer.offset <= at]
    elif partition.limit(isolation) == partition.end:
        better = [at for at, ms in certain.items() if ms >= 0 and (ms, -at) > (answer.timestamp, -answer.offset)]
    else:
        better = []  # the newest record may be in an open transaction, and then there is no answer
    expect(not better, "a lookup by time misses a record", detail)


def delete_records(model: Model, step: steps.DeleteRecords) -> Exchange:
    partition = model.partition(step)
    offset = _offset(partition, step.position)

    def check(response: Any) -> None:
        answer = response.topics[0].partitions[0]
        expected = Code.OFFSET_OUT_OF_RANGE if offset > partition.end else Code.NONE
        if not partition.has_policy("delete"):
            expected = Code.POLICY_VIOLATION
        expect_code(answer.error_code, expected if model.exists(partition) else Code.UNKNOWN_TOPIC_OR_PARTITION, "DeleteRecords")
        if not answer.error_code:
            partition.deleted_before = max(partition.deleted_before, offset)
            partition.start = max(partition.start, offset)
            model.allow_background_work()
            is_right = offset <= answer.low_watermark <= partition.expirable_before
            expect(is_right, "DeleteRecords has another low watermark", (answer.low_watermark, offset))

    partitions = [{"partition_index": partition.index, "offset": -1 if step.position == "end" else offset}]
    message = {"topics": [{"name": partition.topic, "partitions": partitions}], "timeout_ms": 15_000}
    return Exchange(partition.leader, "DeleteRecords", message, check)


def wait(model: Model, step: steps.Wait) -> None:
    model.client.cluster.sleep(step.ms / 1000)
    for partition in model.partitions() if step.settle else ():
        if partition.must_expire(model.now_ms()):
            for _ in model.client.attempts("retention does not delete expired records"):
                if _earliest(model, partition) == partition.end:
                    break
        due = partition.must_compact(model.now_ms())
        for _ in model.client.attempts("compaction does not remove superseded records"):
            if due.isdisjoint(_scan(model, partition, isolation=0)):
                break
        _scan(model, partition, isolation=1)


def _earliest(model: Model, partition: Partition) -> int:
    topic = list(model.topics).index(partition.topic)
    model.client.exchange(list_offsets(model, steps.ListOffsets(topic=topic, partition=partition.index)))
    return partition.start


def _scan(model: Model, partition: Partition, isolation: int) -> list[int]:
    """Read the partition as a consumer does. Returns the offsets of its records."""
    offset = _earliest(model, partition)
    found: list[int] = []
    while offset < partition.limit(isolation):
        batches: list[Fetched] = []
        model.client.exchange(_fetch(model, steps.Fetch(isolation=isolation), {partition: offset}, batches))
        found += [at for batch in batches for at in batch.records if at >= offset]
        offset = batches[-1].last + 1 if batches else max(offset + 1, _earliest(model, partition))
    return found
