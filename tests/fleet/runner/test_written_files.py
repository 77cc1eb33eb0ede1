"""Which of a task's files count as data that its restart would lose."""

import os
import sqlite3
import subprocess
from contextlib import closing

import pytest

from loggos.fleet.runner.written_files import NAMED_MAX, Writer, WrittenFiles, read_written
from tests.waiting import wait_for

BUILT_NS, STARTED_NS, LOADING_NS, READY_NS, SERVING_NS = (seconds * 10**9 for seconds in range(1, 6))


def write(path, at_ns, *, is_database=False):
    path.parent.mkdir(parents=True, exist_ok=True)
    if is_database:
        with closing(sqlite3.connect(path)) as database:
            database.execute("CREATE TABLE notes (text)")
    else:
        path.write_text("data")
    os.utime(path, ns=(at_ns, at_ns))


def found(home, shim=2**22 + 1, volumes=()):
    searches = WrittenFiles()
    return wait_for(lambda: searches.advance(1, Writer(home, shim, volumes, STARTED_NS, READY_NS)), "the end of the search")


def test_a_file_counts_once_the_task_is_ready_and_a_database_from_its_start(tmp_path):
    for name, at_ns in ("built", BUILT_NS), ("loading", LOADING_NS), ("serving", SERVING_NS):
        write(tmp_path / f"work/media/{name}.txt", at_ns)
        write(tmp_path / f"work/{name}.dat", at_ns, is_database=True)
    assert found(tmp_path) == {"databases": ["loading.dat", "serving.dat"], "files": ["media/serving.txt"]}


@pytest.mark.parametrize(
    "name",
    [
        "work/__pycache__/a.pyc",
        "work/.cache/a",
        "work/.next/server/app/index.html",
        "work/nohup.out",
        "work/site.log.1.gz",
        "work/logs/a",
        "work/app.log.1",
        "work/a.pid",
        "work/celerybeat-schedule",
        "tmp/a",
    ],
)
def test_caches_logs_and_temporary_files_are_not_data(tmp_path, name):
    write(tmp_path / name, SERVING_NS)
    assert found(tmp_path) == {"databases": [], "files": []}


def test_a_database_in_a_temporary_folder_and_a_file_of_a_container_count(tmp_path):
    write(tmp_path / "tmp/app.db", LOADING_NS, is_database=True)
    write(tmp_path / "container/upper/srv/upload", SERVING_NS)
    assert found(tmp_path) == {"databases": ["$TMPDIR/app.db"], "files": ["/srv/upload"]}


def test_links_and_pipes_are_not_followed_and_the_names_are_limited(tmp_path):
    write(tmp_path / "volume/app.db", SERVING_NS, is_database=True)
    for number in range(NAMED_MAX + 1):
        write(tmp_path / f"home/work/{number}", SERVING_NS)
    (tmp_path / "home/work/data").symlink_to(tmp_path / "volume")
    os.mkfifo(tmp_path / "home/work/pipe")
    result = found(tmp_path / "home")
    assert (result["databases"], len(result["files"])) == ([], NAMED_MAX)


@pytest.mark.skipif(not os.path.exists("/proc/self/fd"), reason="needs Linux")
def test_an_open_database_elsewhere_counts_unless_it_is_on_a_volume(tmp_path):
    path = tmp_path / "elsewhere/app.db"
    write(path, SERVING_NS, is_database=True)
    with path.open("rb") as file, subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[file.fileno()]):
        assert found(tmp_path / "home", os.getpid())["databases"] == [str(path)]
        assert found(tmp_path / "home", os.getpid(), [str(path.parent)])["databases"] == []


def test_disposable_files_do_not_count_and_hide_no_others(tmp_path):
    for number in range(NAMED_MAX + 1):
        write(tmp_path / f"work/scratch/{number}", SERVING_NS)
    write(tmp_path / "work/index.db", SERVING_NS, is_database=True)
    write(tmp_path / "work/scratchpad/cachet.png", SERVING_NS)
    writer = Writer(tmp_path, 2**22 + 1, (), STARTED_NS, READY_NS, ("scratch", "*.db"))
    searches = WrittenFiles()
    assert wait_for(lambda: searches.advance(1, writer), "the search") == {"databases": [], "files": ["scratchpad/cachet.png"]}


def test_only_files_inside_the_task_can_be_read(tmp_path):
    write(tmp_path / "task/work/media/photo", SERVING_NS)
    write(tmp_path / "other/key", SERVING_NS)
    (tmp_path / "task/work/folder").symlink_to(tmp_path / "other")
    (tmp_path / "task/work/file").symlink_to(tmp_path / "other/key")
    read = lambda path: read_written(tmp_path / "task", 2**22 + 1, path, 1, 2)
    assert (read("media/photo"), read("media/missing"), read(str(tmp_path / "other/key"))) == (b"at", None, None)
    for path in "folder/key", "file", "../../other/key", "media":
        with pytest.raises(OSError):
            read(path)
