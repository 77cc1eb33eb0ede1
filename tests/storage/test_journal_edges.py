"""The journal, its recovery and the files below, where one thing comes just before another: what a mutation run, or a test of
something else, showed to be held by none."""

from __future__ import annotations

import asyncio
import warnings

import pytest

from loggos.base.errors import DamageError, OutOfSpaceError, StorageError
from loggos.base.ids import Slot
from loggos.base.limits import JOURNAL_SECTOR_BYTES
from loggos.storage import file_io, journal_format
from loggos.storage.journal import DIRECTORY, open_journal
from loggos.storage.recovery import JournalRecovery, ScanResult, segment_path
from loggos.storage.snapshots import SnapshotStore
from tests.storage.memory_disk import MemoryDisk
from tests.storage.test_survivors import (
    SEGMENT_BYTES,
    CountingDisk,
    SlowToClose,
    begun,
    entry,
    in_flight,
    state,
    with_many_segments,
)


def test_recovery_erases_a_torn_batch_before_later_batches_are_written() -> None:
    """A record in it may be valid, of a batch number that is given again."""

    async def main() -> None:
        disk = MemoryDisk()
        journal = await begun(disk)
        await journal.persist(state(257), [entry(1)], sync=True)
        await journal.persist(None, [entry(slot, 700) for slot in range(2, 7)], sync=True)
        live = disk.names[segment_path(DIRECTORY, 1)].live
        before = (await JournalRecovery(disk, DIRECTORY, SEGMENT_BYTES).scan()).end
        live[before - 4 * 700 : before - 4 * 700 + 10] = bytes(10)
        found = await open_journal(disk, segment_bytes=SEGMENT_BYTES)
        assert found.entries == {Slot(1): entry(1)} and found.cut_bytes > 4 * 700
        disk.power_cut(None)
        for slot in (2, 3):
            again = await open_journal(disk, segment_bytes=SEGMENT_BYTES)
            assert again.cut_bytes == 0
            await again.journal.persist(None, [entry(slot)], sync=True)
        assert (await open_journal(disk, segment_bytes=SEGMENT_BYTES)).entries == {Slot(slot): entry(slot) for slot in (1, 2, 3)}

    asyncio.run(main())


def test_the_first_segment_of_all_begins_with_the_first_batch() -> None:
    """Only of a later one is it unknown which batch it begins with."""

    async def main(number: int, batch: int) -> bool:
        disk = MemoryDisk()
        await disk.make_directory(DIRECTORY)
        items = [journal_format.opening_item(SEGMENT_BYTES, state(257), number)]
        chunks, _ = journal_format.encode_batch(number, 0, batch, items)
        file = await disk.open(segment_path(DIRECTORY, number), create=True)
        await file.write_sync(0, [bytes(SEGMENT_BYTES)])
        await file.write_sync(0, chunks)
        return not (await JournalRecovery(disk, DIRECTORY, SEGMENT_BYTES).scan()).is_fresh

    due = ScanResult().next_batch
    assert asyncio.run(main(1, due)) and asyncio.run(main(2, due + 5))
    with pytest.raises(DamageError, match="batch"):
        asyncio.run(main(1, due + 5))


def test_a_write_that_waits_behind_the_closing_mark_is_refused() -> None:
    async def main() -> None:
        disk = SlowToClose()
        journal = await begun(disk)
        may_continue = in_flight(disk)
        closing = asyncio.ensure_future(journal.close())
        await asyncio.sleep(0)
        late = asyncio.ensure_future(journal.persist(None, [entry(1)], sync=True))
        await asyncio.sleep(0)
        disk.may_close.clear()
        may_continue.set()
        with pytest.raises(StorageError, match="the journal was closed"):
            await late
        disk.may_close.set()
        await closing

    asyncio.run(main())


def test_zeros_go_exactly_where_they_should() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        file = await disk.open("f", create=True)
        await file.write(0, [b"x" * 1000])
        await file_io.fill_with_zeros(file, 300, 700)
        assert await file.read(0, 2000) == b"x" * 300 + bytes(400) + b"x" * 300

    asyncio.run(main())


def test_a_new_file_is_removed_if_the_disk_is_full() -> None:
    async def main() -> None:
        disk = CountingDisk()
        disk.free = 10
        with pytest.raises(OutOfSpaceError):
            await file_io.write_new(disk, "f", b"x" * 100)
        assert not disk.names and disk.open_files == 0

    asyncio.run(main())


@pytest.mark.parametrize("size_bytes", [10, SEGMENT_BYTES], ids=["in this segment", "in the next one"])
def test_a_node_may_stop_before_it_awaits_a_write(size_bytes: int) -> None:
    async def main() -> None:
        journal = await begun(MemoryDisk())
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            journal.append(state(257), [entry(1, size_bytes)], lambda _: None, sync=True)
        assert [str(each.message) for each in caught if "Journal." in str(each.message)] == []

    asyncio.run(main())


def test_creating_a_journal_fails_on_a_full_disk_and_can_be_retried() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        disk.free = SEGMENT_BYTES // 2
        with pytest.raises(OutOfSpaceError):
            await begun(disk)
        disk.free = 10 * SEGMENT_BYTES
        await (await begun(disk)).persist(state(257), [entry(1)], sync=True)

    asyncio.run(main())


def test_a_journal_taken_up_again_prepares_its_next_segment_without_being_asked_to_write() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await begun(disk)
        journal = await begun(disk)
        assert journal.needs_next_segment
        preparing = asyncio.ensure_future(journal.keep_prepared())
        for _ in range(100):
            await asyncio.sleep(0)
        preparing.cancel()
        assert not journal.needs_next_segment

    asyncio.run(main())


def test_an_older_snapshot_published_later_is_not_taken_for_the_newest() -> None:
    async def main() -> None:
        store = await SnapshotStore.open(MemoryDisk())
        older, newer = await store.begin(Slot(3)), await store.begin(Slot(5))
        await newer.commit(b"five")
        await older.commit(b"three")
        latest = await store.latest()
        assert latest is not None and latest.meta == b"five" and store.oldest_slot() == 3

    asyncio.run(main())


def test_a_hard_state_that_another_batch_saves_first_needs_none_of_its_own() -> None:
    """It has to go into the next segment, and before its turn comes the journal writes a batch for itself."""

    async def main(filled: int) -> None:
        disk = MemoryDisk()
        journal = await with_many_segments(disk)
        for promised in range(filled):
            await journal.persist(state(257 + promised), [], sync=True)
        outcome = asyncio.get_running_loop().create_future()
        has_begun = journal.append(state(999), [], outcome.set_result, sync=True)
        persisting = outcome if has_begun else journal.persist(state(999), [], sync=True)
        removing = asyncio.ensure_future(journal.remove_before(Slot(20)))
        await asyncio.sleep(0)
        await persisting
        await removing
        disk.power_cut(None)
        assert (await open_journal(disk, segment_bytes=SEGMENT_BYTES)).hard_state == state(999)

    for filled in range(SEGMENT_BYTES // JOURNAL_SECTOR_BYTES):
        asyncio.run(main(filled))


def test_a_sparse_read_keeps_a_block_whose_only_data_is_its_first_byte() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        data = bytes(file_io.JOURNAL_FILL_BYTES) + b"\1\0"
        await (await disk.open("segment", create=True)).write(0, [data])
        assert (await file_io.read_sparse(disk, "segment"))[-3:] == b"\0\1\0"

    asyncio.run(main())


def test_a_segment_that_fills_the_disk_while_it_is_prepared_is_removed() -> None:
    class Overcommitted(MemoryDisk):
        async def free_bytes(self) -> int:
            return 1 << 40

    async def main() -> None:
        disk = Overcommitted()
        journal = await begun(disk)
        await journal.persist(None, [entry(1)], sync=True)
        disk.free = 0
        with pytest.raises(OutOfSpaceError):
            await journal.prepare_next()
        assert list(disk.names) == [segment_path(DIRECTORY, 1)]

    asyncio.run(main())


def test_a_blank_oldest_segment_that_is_not_the_first_is_damage() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await disk.make_directory(DIRECTORY)
        await (await disk.open(segment_path(DIRECTORY, 2), create=True)).write(0, [bytes(SEGMENT_BYTES)])
        with pytest.raises(DamageError, match="no valid opening"):
            await open_journal(disk, segment_bytes=SEGMENT_BYTES)

    asyncio.run(main())


def test_recovery_defers_no_entry_beyond_a_gap() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await (await begun(disk)).persist(state(257, chosen=3), [entry(1), entry(3)], sync=True)
        recovery = JournalRecovery(disk, DIRECTORY, SEGMENT_BYTES)
        recovery.limit_memory(Slot(0), 0)
        found = await recovery.scan()
        assert found.deferred_upto == 1 and found.entries == {Slot(3): entry(3)}

    asyncio.run(main())
