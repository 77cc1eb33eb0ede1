"""The Disk and File ports, on every environment."""

from __future__ import annotations

import asyncio

import pytest

from loggos.base.errors import StorageError
from loggos.base.interfaces import Environment
from tests.base.interfaces.platforms import Platform


def test_what_is_written_is_read(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("log", create=True)
        await file.write_sync(0, [b"one", bytearray(b"two"), memoryview(b"three")])
        assert await file.read(0, 100) == b"onetwothree"
        assert await file.read(3, 3) == b"two"
        assert await file.read(11, 5) == b""
        assert await file.size() == 11
        await file.write_sync(3, [b"TWO"])
        assert await file.read(0, 100) == b"oneTWOthree"
        await file.close()

    site.run(program)


def test_callbacks_come_later_and_in_order_with_awaited_writes(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("log", create=True)
        outcomes: list[tuple[int, BaseException | None]] = []
        file.start_write_sync(0, [b"111"], lambda error: outcomes.append((1, error)))
        file.start_write_sync(0, [b"22"], lambda error: outcomes.append((2, error)))
        assert not outcomes
        await file.write_sync(0, [b"3"])
        assert outcomes == [(1, None), (2, None)]
        assert await file.read(0, 100) == b"321"

    site.run(program)


def test_a_gap_reads_as_zeros(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("log", create=True)
        await file.write(4, [b"x"])
        await file.sync()
        assert await file.read(0, 100) == b"\0\0\0\0x"

    site.run(program)


def test_writes_start_at_once_and_in_call_order(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("log", create=True)
        pending = [file.write_sync(0, [b"%03d" % number]) for number in range(200)]
        await pending[-1]
        assert await file.read(0, 3) == b"199"
        assert all(asyncio.ensure_future(one).done() for one in pending)

    site.run(program)


def test_a_write_of_very_many_chunks(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("log", create=True)
        await file.write_sync(10, [b"%05d" % number for number in range(3000)])
        assert await file.read(10, 15000) == b"".join(b"%05d" % number for number in range(3000))

    site.run(program)


def test_create_refuses_what_exists_and_open_what_does_not(site: Platform) -> None:
    async def program(env: Environment) -> None:
        with pytest.raises(FileNotFoundError):
            await env.disk.open("log")
        await (await env.disk.open("log", create=True)).close()
        with pytest.raises(StorageError, match="log"):
            await env.disk.open("log", create=True)
        assert await (await env.disk.open("log")).size() == 0
        with pytest.raises(FileNotFoundError):
            await env.disk.open("absent/log", create=True)

    site.run(program)


def test_directories(site: Platform) -> None:
    async def program(env: Environment) -> None:
        disk = env.disk
        assert await disk.list("") == []
        assert await disk.list("absent") == []
        await disk.make_directory("a/b")
        await disk.make_directory("a/b")
        for name in ("2", "10", "1"):
            await disk.open("a/b/" + name, create=True)
        await disk.sync_dir("a/b")
        await disk.sync_dir("a")
        await disk.sync_dir("")
        assert await disk.list("") == ["a"]
        assert await disk.list("a/b") == ["1", "10", "2"]
        await disk.rename("a", "c")
        assert await disk.list("c/b") == ["1", "10", "2"]
        with pytest.raises(FileNotFoundError):
            await disk.sync_dir("a")

    site.run(program)


def test_rename_replaces_and_remove_removes(site: Platform) -> None:
    async def program(env: Environment) -> None:
        disk = env.disk
        for name in ("old", "new"):
            file = await disk.open(name, create=True)
            await file.write_sync(0, [name.encode()])
        await disk.rename("old", "new")
        assert await disk.list("") == ["new"]
        assert await (await disk.open("new")).read(0, 10) == b"old"
        await disk.remove("new")
        assert await disk.list("") == []
        with pytest.raises(FileNotFoundError):
            await disk.remove("new")
        with pytest.raises(FileNotFoundError):
            await disk.rename("old", "new")

    site.run(program)


@pytest.mark.parametrize("path", ["../secret", "a/../b", "/absolute", "a//b"])
def test_no_path_leads_outside(site: Platform, path: str) -> None:
    async def program(env: Environment) -> None:
        with pytest.raises(StorageError, match="not a path inside"):
            await env.disk.open(path, create=True)

    site.run(program)


def test_the_next_process_finds_what_was_written(site: Platform) -> None:
    async def first(env: Environment) -> None:
        await env.disk.make_directory("journal")
        file = await env.disk.open("journal/1", create=True)
        await file.write_sync(0, [b"kept"])
        await env.disk.sync_dir("journal")
        await env.disk.sync_dir("")

    async def second(env: Environment) -> bytes:
        return await (await env.disk.open("journal/1")).read(0, 100)

    site.run(first)
    assert site.run(second) == b"kept"


def test_after_a_failed_sync_a_file_refuses_for_good(site: Platform) -> None:
    async def program(env: Environment) -> None:
        broken = await env.disk.open("broken", create=True)
        site.break_syncs()
        with pytest.raises(StorageError, match="broken"):
            await broken.write_sync(0, [b"x"])
        again = await env.disk.open("broken")
        for file in (broken, again):
            with pytest.raises(StorageError, match="broken"):
                await file.write_sync(0, [b"x"])
            with pytest.raises(StorageError, match="broken"):
                await file.write(0, [b"x"])
            with pytest.raises(StorageError, match="broken"):
                await file.sync()

    site.run(program)


def test_all_that_shared_a_failed_sync_fail(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file = await env.disk.open("broken", create=True)
        site.break_syncs()
        results = await asyncio.gather(*[file.write_sync(i, [b"x"]) for i in range(5)], return_exceptions=True)
        assert [type(result) for result in results] == [StorageError] * 5

    site.run(program)


def test_free_space_is_known(site: Platform) -> None:
    async def program(env: Environment) -> tuple[int, int]:
        return await env.disk.free_bytes(), await env.disk.volume_bytes()

    free_bytes, volume_bytes = site.run(program)
    assert 1 << 20 < free_bytes <= volume_bytes


def test_bulk_data_that_goes_past_the_cache_is_read_in_every_way(site: Platform) -> None:
    async def program(env: Environment) -> None:
        file, size = await env.disk.open("bulk", create=True), 1 << 19
        file.keep_cached = False
        parts = [bytes([number]) * size for number in range(4)]
        await asyncio.gather(*[file.write_sync(number * size, [part[:7], part[7:]]) for number, part in enumerate(parts[:3])])
        behind_head = env.disk.allocate_buffer(7 + size)[7:]
        behind_head[:] = parts[3]
        await file.write_sync(3 * size, [behind_head])
        whole = b"".join(parts)
        for start, count in ((0, 2 * size), (size - 1, 3), (3 * size, 2 * size)):
            assert await file.read_uncached(start, count) == await file.read(start, count) == whole[start : start + count]
            assert file.read_cached(start, count) in (None, whole[start : start + count])
        assert file.read_cached(4 * size - 1, 2) is None
        await file.close()

    site.run(program)
