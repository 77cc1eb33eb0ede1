"""A copy of a volume whose files change while they are read."""

import itertools
import mmap
import os
import sqlite3
import subprocess
from contextlib import closing

import pytest

from loggos.fleet.volumes.file_states import Scanner
from loggos.fleet.volumes.moment import ChangedError
from loggos.fleet.volumes.packer import LARGE_BYTES, pack
from loggos.fleet.volumes.spool import FINGERPRINT_BYTES, DiskBudget
from tests.fleet.volumes.kit import SHOP, application, orders, restored
from tests.waiting import wait_for


class Replica(Scanner):
    """Calls `change` after each scan, unless it is paused. It also stands for the pauser, and records the files at the pause."""

    def __init__(self, top, change=lambda top, number: None, paths=(), *, lasts=True):
        super().__init__(top, paths)
        self._change = change
        self._numbers = itertools.count(1)
        self._lasts = lasts
        self._is_paused = False
        self.at_pause = None

    def scan(self):
        states = super().scan()
        if not self._is_paused:
            self._change(self.top, next(self._numbers))
        return states

    def pause(self):
        self._is_paused = True
        self.at_pause = contents(self.top)
        return True

    def resume(self):
        self._is_paused = False
        self._change(self.top, next(self._numbers))
        return self._lasts


def contents(top):
    return {str(path.relative_to(top)): path.is_file() and path.read_text("latin-1") for path in top.rglob("*")}


def settle(top):
    wait_for(lambda: all(state.is_settled for state in Scanner(top).scan().values()))


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "volume/dumps").mkdir(parents=True)
    for name in ("live", "log", "dumps/last"):
        (tmp_path / "volume" / name).write_text("0" * 100)
    return tmp_path / "volume"


def overwrite(top, number):
    with (top / "live").open("r+") as file:
        file.write(f"{number:04}")
    os.utime(top / "live", (1, 1))


def append(top, number, names=("log",)):
    for name in names:
        with (top / name).open("a") as file:
            file.write("+")


def rotate(top, number):
    (top / f"part{number}").write_text("")
    (top / f"part{number - 1}").unlink(missing_ok=True)


def swap_kind(top, number):
    if (top / "either").is_dir():
        (top / "either/inner").unlink()
        (top / "either").rmdir()
        (top / "either").write_text(str(number))
    else:
        (top / "either").unlink(missing_ok=True)
        (top / "either").mkdir()
        (top / "either/inner").write_text(str(number))


CHANGES = {
    "overwritten": overwrite,
    "added": lambda top, number: (top / f"upload{number}").write_text(""),
    "removed": rotate,
    "shortened": lambda top, number: os.truncate(top / "live", (top / "live").stat().st_size - 1),
    "rewritten": lambda top, number: (top / "status").write_text(str(number) * number),
    "two logs": lambda top, number: append(top, number, ("live", "log")),
    "file or directory": swap_kind,
    "mode": lambda top, number: (top / "dumps").chmod(0o700 + number),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_volume_that_keeps_changing_is_copied_as_it_was_during_a_pause(volume, change):
    replica = Replica(volume, CHANGES[change])
    assert contents(restored(replica, replica)) == replica.at_pause
    listed = subprocess.check_output(["tar", "tzf", volume.with_name("target.tar.gz")], text=True).split()
    assert {name.rstrip("/") for name in listed} == {".", *replica.at_pause}


@pytest.mark.slow
@pytest.mark.parametrize("change", ["overwritten", "removed", "rewritten", "two logs"])
def test_without_a_pause_a_volume_that_keeps_changing_gets_no_copy(volume, change):
    with pytest.raises(ChangedError, match="files kept changing"):
        restored(Replica(volume, CHANGES[change]))


@pytest.mark.slow
def test_a_pause_that_has_ended_early_gives_no_copy(volume):
    replica = Replica(volume, overwrite, lasts=False)
    with pytest.raises(ChangedError, match=r"would pause the replica for more than 5 s.*backup_paths"):
        restored(replica, replica)


def test_a_volume_at_rest_is_not_paused(volume):
    settle(volume)
    replica = Replica(volume)
    assert contents(restored(replica, replica)) == contents(volume)
    assert replica.at_pause is None


def test_a_write_through_mmap_is_found(volume):
    with (volume / "live").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[:4] = b"1111"  # From here on the page is dirty, and further writes change none of the file's times.
        settle(volume)

        def write(top, number):
            if number == 2:
                memory[:4] = b"2222"

        replica = Replica(volume, write)
        assert contents(restored(replica, replica))["live"].startswith("2222")


def test_a_log_that_only_grows_needs_no_pause(volume):
    settle(volume)
    assert contents(restored(Replica(volume, append)))["log"].startswith("0" * 100 + "+")


@pytest.mark.slow
@pytest.mark.parametrize("is_log", [True, False])
def test_a_large_file_that_grows_is_copied_as_it_was_during_a_pause(volume, is_log):
    (volume / "live").write_text("0" * LARGE_BYTES)

    def grow(top, number):
        append(top, number, ("live", "log"))
        if not is_log:
            overwrite(top, number)

    replica = Replica(volume, grow)
    is_same = contents(restored(replica, replica)) == replica.at_pause
    assert is_same


@pytest.mark.parametrize("paths", [["dumps"], ["dumps/last"], ["dumps/last", "dumps"]])
def test_only_the_named_paths_are_copied_and_the_others_may_change(volume, paths):
    replica = Replica(volume, lambda top, number: (overwrite(top, number), rotate(top, number)), paths)
    assert contents(restored(replica)) == {"dumps": False, "dumps/last": "0" * 100}


@pytest.mark.parametrize("name", ["absent", "link", "link/last", "../volume/live", "{}/../outside"])
def test_a_named_path_must_be_in_the_volume_itself(volume, name):
    (volume / "link").symlink_to("dumps")
    volume.with_name("outside").write_text("")
    with pytest.raises(ValueError, match="not a file or directory in the volume"):
        restored(Scanner(volume, [name.format(volume)]))


def test_copies_end_alike_only_if_they_have_the_same_contents(volume):
    def fingerprint(name):
        replica = Replica(volume)
        restored(replica, replica, name)
        return volume.with_name(f"{name}.tar.gz").read_bytes()[-FINGERPRINT_BYTES:]

    os.utime(volume / "live", (1, 1))
    first = fingerprint("fresh")
    settle(volume)
    assert fingerprint("settled") == first
    overwrite(volume, 1)  # which keeps the file's size and time
    assert fingerprint("changed") != first


def test_copies_of_an_open_database_end_alike_until_it_changes(volume):
    def fingerprint(name):
        restored(Scanner(volume), name=name)
        return volume.with_name(f"{name}.tar.gz").read_bytes()[-FINGERPRINT_BYTES:]

    with closing(sqlite3.connect(volume / "db", isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (id)")
        first = fingerprint("first")
        assert fingerprint("second") == first
        database.execute("INSERT INTO orders VALUES (1)")
        assert fingerprint("third") != first


class SmallDisk(DiskBudget):
    """Has 100 GiB free, less a gigabyte for each byte of the archive, but for those of the write buffer."""

    def _free_bytes(self):
        archive = self._path.with_name("copy.tar.gz")
        return (100 - (archive.stat().st_size if archive.exists() else 0)) << 30


def test_a_sparse_file_does_not_return_with_its_holes_filled(volume):
    with (volume / "sparse").open("wb") as file:
        file.seek(8 << 20)
        file.write(b"data")
        file.truncate((16 << 20) + 5)
    copy = restored(Scanner(volume)) / "sparse"
    assert copy.read_bytes() == (volume / "sparse").read_bytes()
    assert copy.stat().st_blocks * 512 <= (volume / "sparse").stat().st_blocks * 512 + (2 << 20)


def test_a_copy_stops_before_it_fills_the_disk(volume):
    (volume / "large").write_bytes(os.urandom(3 << 20))
    with pytest.raises(ValueError, match="more than half of the node's free disk space"):
        pack(volume.with_name("copy.tar.gz"), Scanner(volume), budget=SmallDisk(volume))
    assert volume.with_name("copy.tar.gz").stat().st_size < 2 << 20


@pytest.mark.slow
@pytest.mark.parametrize(
    "modes",
    [
        ("WAL", "NORMAL", ""),
        ("WAL", "NORMAL", "reconnects"),
        ("WAL", "EXCLUSIVE", ""),
        ("DELETE", "NORMAL", ""),
        ("DELETE", "EXCLUSIVE", ""),
        ("TRUNCATE", "NORMAL", "reconnects"),
        ("MEMORY", "NORMAL", ""),
    ],
    ids=" ".join,
)
def test_databases_that_are_written_without_rest_fit_each_other_and_their_uploads(tmp_path, modes):
    (volume := tmp_path / "volume").mkdir()
    with application(SHOP, volume, *modes) as (pauser, _):
        for number in range(5):
            target = restored(Scanner(volume), pauser, f"target{number}")
            assert {path.name for path in target.iterdir()} == {"shop #1?.data", "audit", "uploads", "log"}
            found = orders(target / "shop #1?.data")
            assert found == list(range(found[0], found[0] + 10))
            assert all((target / f"uploads/{each}").read_text() == str(each) * 1000 for each in found)
            assert found[-1] - orders(target / "audit")[-1] in (0, 1)
            assert found[-1] - int((target / "log").read_text().split()[-1]) in (0, 1)
        logged = (volume / "log").stat().st_size
        wait_for(lambda: (volume / "log").stat().st_size > logged, "the application to continue")


COUNTER = """
import itertools, sqlite3, sys
database = sqlite3.connect("db", timeout=30, isolation_level=None)
database.executescript(f"PRAGMA journal_mode = {sys.argv[1]}; CREATE TABLE orders (id INTEGER PRIMARY KEY, note)")
for number in itertools.count(1):
    database.execute("INSERT INTO orders VALUES (?, randomblob(5000))", [number])
    if number == 3:
        print("ready")
"""


@pytest.mark.slow
@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
@pytest.mark.parametrize("paths", [[], ["db"]])
def test_one_busy_database_is_copied_even_without_a_pause(tmp_path, journal, paths):
    (volume := tmp_path / "volume").mkdir()
    with application(COUNTER, volume, journal):
        target = restored(Scanner(volume, paths))
    assert os.listdir(target) == ["db"]
    found = orders(target / "db")
    assert found == list(range(1, max(len(found), 3) + 1))


@pytest.mark.slow
def test_a_large_database_with_a_rollback_journal_is_copied_without_locking_out_its_writer(tmp_path):
    (volume := tmp_path / "volume").mkdir()
    with closing(sqlite3.connect(volume / "db")) as database:
        database.executescript(f"CREATE TABLE ballast (data); INSERT INTO ballast VALUES (randomblob({LARGE_BYTES}))")
    with application(COUNTER.replace("timeout=30", "timeout=0"), volume, "TRUNCATE") as (pauser, _):
        for number in range(3):
            found = orders(restored(Scanner(volume), pauser, f"target{number}") / "db")
            assert found == list(range(1, max(len(found), 3) + 1))


def test_a_database_that_nothing_uses_gets_no_further_files(volume):
    with closing(sqlite3.connect(volume / "db")) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE orders (id); INSERT INTO orders VALUES (7)")
    before = sorted(os.listdir(volume))
    replica = Replica(volume)
    assert orders(restored(replica, replica) / "db") == [7]
    assert sorted(os.listdir(volume)) == before


def test_a_damaged_database_is_copied_as_it_is(volume):
    for name in ("db", "db-wal"):
        (volume / name).write_text("SQLite format 3\0" + "x" * 5000)
    assert contents(restored(Scanner(volume)))["db"] == (volume / "db").read_text()
