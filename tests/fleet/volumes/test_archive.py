"""A copy of a volume whose files change while they are read."""

import itertools
import os
import sqlite3
from contextlib import closing

import pytest

from loggos.fleet.volumes.archive import pack, unpack


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume/dumps").mkdir(parents=True)
    for name in ("live", "log", "dumps/last"):
        (tmp_path / "volume" / name).write_text("0000")
    return tmp_path / "volume"


def copied(volume, change=lambda top, number: None, paths=()):
    """Return the files of a copy. `change` runs after each scan of the volume."""
    numbers = itertools.count(1)

    def entries(top):
        yield from (top, *sorted(top.rglob("*")))
        change(volume, next(numbers))

    target = volume.with_name("target")
    target.mkdir()
    pack(volume.with_name("copy.tar.gz"), volume, entries, paths)
    unpack(volume.with_name("copy.tar.gz"), target)
    return {str(path.relative_to(target)): path.read_text() for path in target.rglob("*") if path.is_file()}


def overwrite(top, number):
    with (top / "live").open("r+") as file:
        file.write(f"{number:04}")
    os.utime(top / "live", (number, number))


def append(top, number, names=("log",)):
    for name in names:
        with (top / name).open("a") as file:
            file.write("+")


def rotate(top, number):
    (top / f"part{number}").write_text("")
    (top / f"part{number - 1}").unlink(missing_ok=True)


CHANGES = {
    "overwritten": overwrite,
    "added": lambda top, number: (top / f"upload{number}").write_text(""),
    "removed": rotate,
    "shortened": lambda top, number: os.truncate(top / "live", (top / "live").stat().st_size - 1),
    "rewritten": lambda top, number: (top / "status").write_text("" if number % 3 == 0 else str(number) * number),
    "two logs": lambda top, number: append(top, number, ("live", "log")),
}


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
def test_a_volume_that_keeps_changing_gets_a_copy_that_is_not_complete(volume, change):
    (volume / "live").write_text("0" * 100)
    with pytest.raises(ValueError, match=r"changed while they were read.*backup_paths"):
        copied(volume, CHANGES[change])
    unpack(volume.with_name("copy.tar.gz"), volume.with_name("target"))
    assert (volume.with_name("target") / "dumps/last").read_text() == "0000"


@pytest.mark.slow
def test_a_write_that_changes_no_size_or_time_is_found(volume):
    (volume / "log").write_bytes(bytes(8))
    archive = volume.with_name("copy.tar.gz")
    os.link(volume / "log", archive)  # so writing the archive changes a file of the volume between its two reads

    def entries(top):
        os.truncate(archive, 8)
        os.utime(archive, (1, 1))
        yield from (top, top / "log")

    with pytest.raises(ValueError, match="such as 'log'"):
        pack(archive, volume, entries)


def test_a_change_that_ends_costs_one_more_attempt(volume):
    assert copied(volume, lambda top, number: number <= 2 and overwrite(top, number))["live"] == "0002"


def test_a_log_that_only_grows_is_copied_as_it_was(volume):
    assert copied(volume, append) == {"live": "0000", "log": "0000+", "dumps/last": "0000"}


@pytest.mark.parametrize("scan", [1, 2, 3])
def test_a_database_that_grows_is_not_taken_for_a_log(volume, scan):
    """The commit changes the file's first pages and adds others, but leaves what was its last page as it is."""

    def query(folder, sql):
        with closing(sqlite3.connect(folder / "db", isolation_level=None)) as database:
            return database.execute(sql).fetchall()

    numbers = itertools.count(1)

    def entries(top):
        yield from (top, top / "db")
        if next(numbers) == scan:
            query(volume, "INSERT INTO a VALUES (zeroblob(50000))")

    for table in "ab":
        query(volume, f"CREATE TABLE {table} (data)")
    pack(archive := volume.with_name("copy.tar.gz"), volume, entries)
    (target := volume.with_name("target")).mkdir()
    unpack(archive, target)
    assert query(target, "PRAGMA integrity_check") == [("ok",)]


@pytest.mark.parametrize("paths", [["dumps"], ["dumps/last"], ["dumps/last", "dumps"]])
def test_only_the_named_paths_are_copied_and_the_others_may_change(volume, paths):
    assert copied(volume, lambda top, number: (overwrite(top, number), rotate(top, number)), paths) == {"dumps/last": "0000"}


@pytest.mark.parametrize("name", ["absent", "link", "link/last", "../volume/live", "{}/../outside"])
def test_a_named_path_must_be_in_the_volume_itself(volume, name):
    (volume / "link").symlink_to("dumps")
    volume.with_name("outside").write_text("")
    with pytest.raises(ValueError, match="not a file or directory in the volume"):
        copied(volume, paths=[name.format(volume)])
