"""The identity of a data directory: refused where it is not ours, and never half written."""

from __future__ import annotations

import asyncio
from random import Random

import msgspec
import pytest
from crc32c import crc32c

from loggos.base.errors import ConfigError, DamageError
from loggos.base.ids import Incarnation, NodeId, Slot
from loggos.storage import file_io, identity
from loggos.storage.identity import Identity
from loggos.storage.journal import open_journal
from tests.storage.memory_disk import MemoryDisk, PowerCut
from tests.storage.test_journal import entry

OURS = Identity(cluster="main", node=NodeId(2), incarnation=Incarnation(1), voters=[1, 2, 3], cluster_id=7)


def like(other: Identity | None) -> tuple[object, ...]:
    assert other is not None
    return (other.cluster, other.node, other.incarnation, list(other.voters), other.has_journal, other.is_lost, other.cluster_id)


def test_the_identity_survives_a_power_cut() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        assert await identity.load(disk) is None
        await identity.write(disk, OURS)
        disk.power_cut(None)
        assert like(await identity.load(disk, cluster="main", node=NodeId(2))) == like(OURS)

    asyncio.run(main())


def whole(text: bytes) -> bytes:
    """With its checksum, by the description: the last key, over the text in which it is 0."""
    return text + b'"checksum":%d}\n' % crc32c(text + b'"checksum":0}')


@pytest.mark.parametrize(
    ("data", "error", "message"),
    [
        (b"", DamageError, "wrong checksum"),
        (b"{", DamageError, "wrong checksum"),
        (b'{"format":2,"checksum":1}', DamageError, "wrong checksum"),
        (b'{"format":9,"checksum":1}', DamageError, "wrong checksum"),
        (whole(b'{"format":2,'), DamageError, "cannot be read"),
        (whole(b'{"format":,'), DamageError, "cannot be read"),
        (whole(b'{"else":true,"format":4,'), ConfigError, "newer than 3"),
    ],
)
def test_an_unreadable_identity_file_gives_a_one_line_error(data: bytes, error: type[Exception], message: str) -> None:
    """Damage, but for a newer version, which the user can repair."""

    async def main() -> None:
        disk = MemoryDisk()
        file = await disk.open("identity.json", create=True)
        await file.write_sync(0, [data])
        with pytest.raises(error, match=message) as caught:
            await identity.load(disk)
        assert "\n" not in str(caught.value)
        assert bytes(disk.names["identity.json"].live) == data

    asyncio.run(main())


def test_only_a_raft_directory_departs_from_the_released_format() -> None:
    head = b'{"cell":"main","node":2,"incarnation":1,"voters":[1,2,3],"has_journal":false,"is_lost":false,"founding":7,'
    raft = msgspec.structs.replace(OURS, consensus="raft")
    assert identity.encode(OURS) + b"\n" == whole(head + b'"format":2,')
    assert identity.encode(raft) + b"\n" == whole(head + b'"consensus":"raft","format":3,')


def test_another_cluster_and_another_node_are_refused() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await identity.write(disk, OURS)
        with pytest.raises(ConfigError, match="belongs to cluster 'main', not 'other'"):
            await identity.load(disk, cluster="other")
        with pytest.raises(ConfigError, match="belongs to node 2, not 3"):
            await identity.load(disk, cluster="main", node=NodeId(3))
        for others in ([1], [1, 2], [1, 2, 3, 4], [2, 3, 4]):
            with pytest.raises(ConfigError, match="with the voters 1, 2, 3; the configuration names"):
                await identity.load(disk, cluster="main", node=NodeId(2), voters=others)
        assert like(await identity.load(disk, cluster="main", node=NodeId(2), voters=[1, 2, 3])) == like(OURS)

    asyncio.run(main())


@pytest.mark.parametrize(("directory", "name"), [("journal", "0000000000000001.log"), ("snapshots", "0000000000000001.snap")])
def test_an_identity_that_is_missing_beside_data_is_damage(directory: str, name: str) -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await disk.make_directory(directory)
        assert await identity.load(disk) is None, "an empty directory holds nothing"
        await disk.open(f"{directory}/diary.txt", create=True)
        with pytest.raises(ConfigError, match=f"{directory}/ in the data directory holds the unknown file 'diary.txt'"):
            await identity.load(disk)
        await disk.open(f"{directory}/{name}", create=True)
        with pytest.raises(DamageError, match=f"missing, but {directory}/"):
            await identity.load(disk)

    asyncio.run(main())


@pytest.mark.parametrize("batches", range(1, 13))
def test_an_identity_that_is_gone_is_in_the_journal_wherever_that_ends(batches: int) -> None:
    """In each segment, so that older ones can go; and in one of an older release from its first start here."""

    async def main() -> None:
        disk = MemoryDisk()
        older = (await open_journal(disk, segment_bytes=8192)).journal
        for slot in range(1, batches + 1):
            await older.persist(None, [entry(slot, size_bytes=700)], sync=True)
        with pytest.raises(DamageError, match="missing, but journal/"):
            await identity.load(disk)
        opened = await open_journal(disk, segment_bytes=8192, owner=identity.encode_owner(OURS))
        assert sorted(opened.entries) == list(range(1, batches + 1))
        disk.power_cut(None)
        assert like(await identity.load(disk)) == like(msgspec.structs.replace(OURS, has_journal=True))
        with pytest.raises(ConfigError, match="belongs to node 2, not 3"):
            await identity.load(disk, cluster="main", node=NodeId(3))
        for slot in range(batches + 1, 40):
            await opened.journal.persist(None, [entry(slot, size_bytes=700)], sync=True)
        await opened.journal.remove_before(Slot(1000))
        assert opened.journal.segments == 1
        disk.power_cut(None)
        found = await identity.load(disk)
        assert found is not None and await identity.repair(disk, found) and not await identity.repair(disk, found)

    asyncio.run(main())


def test_an_identity_without_a_cluster_id_is_of_a_cluster_that_began_before_there_were_any() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        old = b'{"cell":"main","node":2,"incarnation":1,"voters":[1,2,3],"has_journal":true,"is_lost":false,"format":1,'
        await file_io.write_new(disk, "identity.json", whole(old))
        found = await identity.load(disk)
        assert found is not None and found.cluster_id == identity.LEGACY_CLUSTER_ID
        await identity.write(disk, found)
        assert like(await identity.load(disk)) == like(found)

    asyncio.run(main())


def test_a_changed_identity_is_refused() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        await identity.write(disk, OURS)
        inode = disk.names["identity.json"]
        for bit in range(8 * len(inode.live)):
            inode.live[bit // 8] ^= 1 << bit % 8
            try:
                found = await identity.load(disk)
            except (DamageError, ConfigError):
                pass
            else:
                assert like(found) == like(OURS), bit  # a bit of white space
            inode.live[bit // 8] ^= 1 << bit % 8

    asyncio.run(main())


def test_a_power_cut_while_writing_leaves_the_old_or_the_new() -> None:
    new = msgspec.structs.replace(OURS, incarnation=Incarnation(77))

    async def main(cut_at: int, seed: int) -> bool:
        disk = MemoryDisk()
        await identity.write(disk, OURS)
        disk.cut_at, is_done = cut_at, False
        try:
            await identity.write(disk, new)
            is_done = True
        except PowerCut:
            pass
        disk.power_cut(Random(seed))
        found = like(await identity.load(disk))
        assert found in ([like(new)] if is_done else [like(OURS), like(new)])
        await identity.write(disk, OURS)
        return is_done

    for seed in range(10):
        cut_at = 0
        while not asyncio.run(main(cut_at, seed)):
            cut_at += 1


async def directory_with_files() -> MemoryDisk:
    disk = MemoryDisk()
    await identity.write(disk, OURS)
    for name in ("journal/a", "journal/b", "snapshots/a"):
        await disk.make_directory(name[:-2])
        await (await disk.open(name, create=True)).write_sync(0, [name.encode()])
        await disk.sync_dir(name[:-2])
    await disk.sync_dir("")
    return disk


def test_damaged_files_are_moved_never_deleted() -> None:
    async def main() -> None:
        disk = await directory_with_files()
        assert await identity.quarantine_damaged(disk, OURS) == "damaged-1"
        disk.power_cut(None)
        for name in ("journal/a", "journal/b", "snapshots/a"):
            assert bytes(disk.names[f"damaged-1/{name}"].live) == name.encode()
        assert await disk.list("journal") == [] and await disk.list("snapshots") == []
        found = await identity.load(disk)
        assert found is not None and found.is_lost
        assert await identity.quarantine_damaged(disk, OURS) == "damaged-2"

    asyncio.run(main())


def test_a_power_cut_while_setting_aside_loses_nothing_and_the_node_knows_it_is_lost() -> None:
    async def main(cut_at: int, seed: int) -> bool:
        disk = await directory_with_files()
        disk.cut_at, is_done = cut_at, False
        try:
            await identity.quarantine_damaged(disk, OURS)
            is_done = True
        except PowerCut:
            pass
        disk.power_cut(Random(seed))
        left = await disk.list("journal") + await disk.list("snapshots")
        found = await identity.load(disk)
        assert found is not None and (found.is_lost or len(left) == 3)
        await identity.quarantine_damaged(disk, OURS)
        held = sorted([bytes(inode.live) for path, inode in disk.names.items() if path.startswith("damaged")])
        assert {b"journal/a", b"journal/b", b"snapshots/a"} <= set(held)
        return is_done

    for seed in range(10):
        cut_at = 0
        while not asyncio.run(main(cut_at, seed)):
            cut_at += 1

    asyncio.run(main(1000, 0))


def test_another_engine_is_refused_although_the_identity_is_gone_and_the_journal_damaged():
    async def main():
        disk = MemoryDisk()
        journal = (await open_journal(disk, segment_bytes=8192, owner=identity.encode_owner(OURS))).journal
        for slot in range(1, 40):
            await journal.persist(None, [entry(slot, size_bytes=700)], sync=True)
        middle = sorted(name for name in disk.names if name.startswith("journal/"))[1]
        await (await disk.open(middle)).write_sync(5_000, [b"damage"])
        with pytest.raises(DamageError):
            await identity.load(disk, consensus="paxos")
        with pytest.raises(ConfigError, match="has the consensus engine paxos, not raft"):
            await identity.load(disk, consensus="raft")

    asyncio.run(main())


@pytest.mark.parametrize(
    ("owner", "engine"),
    [(identity.encode_owner(msgspec.structs.replace(OURS, consensus="raft")), "raft"), (b"", None), (b"no identity", None)],
    ids=["intact", "absent", "malformed"],
)
def test_the_journal_names_its_engine_only_with_a_valid_copy_of_the_identity(owner: bytes, engine: str | None) -> None:
    async def main() -> None:
        disk = MemoryDisk()
        journal = (await open_journal(disk, segment_bytes=8192, owner=owner)).journal
        await journal.persist(None, [entry(1)], sync=True)
        assert await identity.engine_in_journal(disk) == engine

    asyncio.run(main())
