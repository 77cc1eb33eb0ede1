"""Copies of many files take few requests, and end as copies one by one would."""

import random
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import nullcontext
from dataclasses import replace

import pytest
from crc32c import crc32c
from fsspec.callbacks import Callback

from loggos.base.errors import InputError
from loggos.base.run_ahead import change_all
from loggos.cli.fs.shell import FsShell
from loggos.client.files.atomic_write import atomic_local_file
from loggos.client.files.bulk import read_ahead
from loggos.client.files.connections import RequestBody
from loggos.client.files.directory_sync import DirectoryMirror
from loggos.client.files.errors import error_from_response
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.limits import PART_BYTES, SMALL_BYTES
from loggos.client.files.mirror.loggos_root import LoggosRoot
from loggos.client.files.transfers import Transfer, TransferQueue, run_transfers
from loggos.files.limits import LISTING_ENTRIES
from loggos.host.processes import child_environment
from loggos.jobs.inputs import splits, text
from loggos.jobs.records import InputRange
from tests.jobs.kit import tree

pytestmark = [pytest.mark.process, pytest.mark.slow]

UNKNOWN_OPERATION = b'{"RemoteException": {"exception": "IllegalArgumentException", "message": "not a valid GET operation"}}'


class Relay:
    """Stands between a client and its nodes. It counts requests by operation, and passes each through `change`."""

    is_loggos = True

    def __init__(self, files, change):
        self.nodes = files.api.nodes
        self.change = change
        self.sent = []
        files.api = replace(files.api, nodes=self)

    def send(self, request, read_response):
        self.sent.append(request.query["op"])
        return self.nodes.send(self.change(request), read_response)


def as_to_an_older_node(request):
    if request.query["op"] in ("OPENFILES", "LISTDIRECTORIES"):
        raise error_from_response(400, UNKNOWN_OPERATION, request.path)
    return replace(request, query={name: value for name, value in request.query.items() if name not in ("fileid", "crc32c")})


@pytest.fixture
def files(file_server):
    return LoggosFileSystem(file_server.hosts)


@pytest.fixture
def here(tmp_path):
    """40 small files, and one that is too large for a batch."""
    for number in range(41):
        (folder := tmp_path / "here" / str(number % 2)).mkdir(parents=True, exist_ok=True)
        (folder / f"{number} ,+%é").write_bytes(random.Random(number).randbytes(SMALL_BYTES + 1 if number == 7 else number))
    return tmp_path / "here"


def mirror(source, target):
    """Mirror with the client library, and return the names that were copied."""
    steps = DirectoryMirror(source, target)
    copied = []
    for step in steps.steps(list(steps.sizes)):
        if not step.is_same():
            step.copy(lambda size: None)
            copied.append(step.name)
    return copied


def test_new_files_take_two_requests_each_and_come_back_in_a_batch(files, top, here, tmp_path):
    relay = Relay(files, lambda request: request)
    files.put(str(here), top, recursive=True, mode="create")
    sent = Counter(relay.sent)
    assert sent["CREATE"] == sent["RENAME"] == 41 and sent["GETFILESTATUS"] < 10
    relay.sent.clear()
    files.get(top, str(tmp_path / "back"), recursive=True)
    assert tree(tmp_path / "back") == tree(here)
    assert relay.sent.count("OPENFILES") == relay.sent.count("OPEN") == 1


@pytest.mark.parametrize("change", [lambda request: request, as_to_an_older_node], ids=["this release", "older"])
def test_copies_within_the_cluster_keep_content_and_privacy(files, top, here, change):
    files.put(f"{here}/", f"{top}/from", recursive=True)
    files.chmod(f"{top}/from/0/2 ,+%é", 0o600)
    relay = Relay(files, change)
    files.copy(f"{top}/from", f"{top}/to", recursive=True)
    copied = files.cat(f"{top}/to", recursive=True)
    assert {path.removeprefix(f"{top}/to/"): content for path, content in copied.items()} == tree(here)
    assert files.info(f"{top}/to/0/2 ,+%é")["permission"] == "600"
    assert change is as_to_an_older_node or relay.sent.count("OPEN") == 2  # the large file, for each of the two calls


def test_a_copy_reads_what_an_earlier_one_of_its_call_has_written(files, top):
    a, b, c = (f"{top}/{name}" for name in "abc")
    files.pipe({a: b"first", b: b"second"})
    files.copy([a, b], [b, c])
    assert files.cat([b, c]) == {b: b"first", c: b"first"}


def test_a_missing_one_of_many_files_is_handled_as_the_caller_asks(files, top):
    paths = [f"{top}/absent", f"{top}/there"]
    files.pipe({paths[1]: b"content"})
    for call in (lambda: files.cat(paths), lambda: files.copy(paths, [f"{top}/x", f"{top}/y"])):
        with pytest.raises(FileNotFoundError, match="absent"):
            call()
    assert files.cat(paths, on_error="omit", start=1, end=-1) == {paths[1]: b"onten"}
    assert isinstance(files.cat(paths, on_error="return")[paths[0]], FileNotFoundError)
    files.copy(paths, [f"{top}/p", f"{top}/q"], on_error="ignore")
    assert files.cat(f"{top}/[pq]") == {f"{top}/q": b"content"}


def test_a_task_gets_its_small_files_in_a_batch_unless_they_have_changed(files, top):
    files.pipe({f"{top}/{name}": b"line\n" for name in "ab"})
    url = files.unstrip_protocol(top)
    split = tuple(InputRange(url, info["name"], 0, 5, 5, splits._version(info)) for info in files.ls(top, detail=True))
    files.pipe(f"{top}/b", b"another line\n")
    unchanged, changed = splits.read_ahead(split)
    files.rm(f"{top}/a")
    assert list(text.lines(unchanged, "")) == [b"line\n"]
    with pytest.raises(InputError, match="has changed since the job began"):
        splits.check_unchanged(changed)


def test_batches_that_end_early_leave_out_no_file(files, top):
    contents = {f"{top}/{number}{'n' * 200}": bytes([number]) * SMALL_BYTES for number in range(25)}
    files.pipe(contents)
    paths = [top, *contents, f"{top}/absent"]
    found = [each and each.content for each in read_ahead(files.api, paths)]
    assert found == [None, *contents.values(), None]
    assert 1 < len(files.api.open_files(list(contents))) < len(contents)


def test_a_file_that_a_batch_leaves_out_is_named(files, file_server, top, tmp_path):
    files.pipe({f"{top}/a": b"a", f"{top}/private": b"secret"})
    files.chmod(f"{top}/private", 0o600)
    with pytest.raises(PermissionError) as raised:
        LoggosFileSystem(file_server.hosts, user="eve").get(top, str(tmp_path / "back"), recursive=True)
    assert raised.value.filename == f"{top}/private" and tree(tmp_path / "back") == {"a": b"a"}


def test_an_exclusive_upload_replaces_nothing_and_leaves_no_draft(files, top, here):
    files.pipe(taken := f"{top}/0/2 ,+%é", b"old")
    with pytest.raises(FileExistsError) as raised:
        files.put(f"{here}/", top, recursive=True, mode="create")
    assert raised.value.filename == taken and files.cat_file(taken) == b"old"
    assert not [path for path, _ in files.api.listing(f"{top}/0") if "COPYING" in path]


@pytest.mark.parametrize("change", [lambda request: request, as_to_an_older_node], ids=["this release", "older"])
def test_a_mirror_finds_changes_that_keep_the_size(files, top, here, tmp_path, change):
    Relay(files, change)
    there = lambda: LoggosRoot(top, files, top)
    assert len(mirror(str(here), there())) == len(mirror(there(), str(tmp_path / "back"))) == 41
    changed = ["0/2 ,+%é", "1/7 ,+%é"]
    for name in changed:
        (here / name).write_bytes((here / name).read_bytes()[::-1])
    assert mirror(str(here), there()) == mirror(there(), str(tmp_path / "back")) == changed
    files.get(top, str(tmp_path / "got"), recursive=True)
    assert tree(tmp_path / "got") == tree(tmp_path / "back") == tree(here)


@pytest.mark.parametrize("size", [3, SMALL_BYTES + 1])
def test_a_mirror_keeps_no_copy_that_reads_back_differently(files, top, tmp_path, size):
    (tmp_path / "f").write_bytes(b"x" * size)
    Relay(files, lambda request: replace(request, body=RequestBody(size, lambda: [bytes(size)])) if request.body else request)
    with pytest.raises(OSError, match="its copy differs"):
        mirror(str(tmp_path), LoggosRoot(top, files, top))
    assert not list(files.api.listing(top))


def test_an_interrupted_mirror_leaves_no_temporary_file(tmp_path):
    def interrupt(size):
        raise KeyboardInterrupt

    (source := tmp_path / "from").mkdir()
    (source / "f").write_bytes(b"content")
    with pytest.raises(KeyboardInterrupt):
        DirectoryMirror(str(source), str(tmp_path / "to")).copy("f", interrupt)
    assert not list((tmp_path / "to").iterdir())


def test_ctrl_c_ends_a_concurrent_download_and_leaves_no_draft(tmp_path):
    is_writing = threading.Event()

    def download(callback):
        with atomic_local_file(str(tmp_path / "f")):
            is_writing.set()
            for _ in range(6_000):  # a minute, unless it is cancelled
                callback.relative_update(1)
                time.sleep(0.01)

    with pytest.raises(KeyboardInterrupt), TransferQueue(lambda transfer: nullcontext(Callback())) as queue:
        queue.add(Transfer("f", "f", 3 << 20, download))
        assert is_writing.wait(60)
        raise KeyboardInterrupt
    assert not list(tmp_path.iterdir())


STUCK_COPY = """
import sys, threading
from contextlib import nullcontext
from fsspec.callbacks import Callback
from loggos.client.files.atomic_write import atomic_local_file
from loggos.client.files.transfers import Transfer, TransferQueue

def copy(callback):
    with atomic_local_file(sys.argv[1]):
        print("writing", flush=True)
        threading.Event().wait()

with TransferQueue(lambda transfer: nullcontext(Callback())) as queue:
    queue.add(Transfer("f", "f", 3 << 20, copy, is_download=sys.argv[2] == "download"))
"""


@pytest.mark.parametrize("kind", ["download", "upload"])
def test_ctrl_c_ends_a_program_whose_nodes_do_not_respond(tmp_path, kind):
    """An upload first waits to delete its draft, until Ctrl-C is pressed again."""
    program = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)" + STUCK_COPY
    command = [sys.executable, "-c", program, str(tmp_path / "f"), kind]
    with subprocess.Popen(command, env=child_environment(), stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"writing\n"
            process.send_signal(signal.SIGINT)
            if kind == "upload":
                with pytest.raises(subprocess.TimeoutExpired):
                    process.wait(2)
                process.send_signal(signal.SIGINT)
            assert process.wait(60) == -signal.SIGINT
        finally:
            process.kill()
    assert not list(tmp_path.iterdir())


def test_sigterm_ends_the_command_for_files_like_ctrl_c(tmp_path):
    setup = "import sys; from loggos.cli.process_setup import prepare_process; prepare_process(); del sys.argv[1]"
    command = [sys.executable, "-c", setup + STUCK_COPY, "fs", str(tmp_path / "f"), "download"]
    with subprocess.Popen(command, env=child_environment(), stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline() == b"writing\n"
            process.terminate()
            assert process.wait(60) == 128 + signal.SIGTERM
        finally:
            process.kill()
    assert not list(tmp_path.iterdir())


FINISHED_AT_EXIT = """
import atexit, sys, threading
from loggos.client.files.atomic_write import atomic_local_file

def download():
    with atomic_local_file(sys.argv[1]) as file:
        has_begun.set()
        is_exiting.wait()
        file.write(b"whole")

has_begun, is_exiting = threading.Event(), threading.Event()
worker = threading.Thread(target=download, daemon=True)
atexit.register(lambda: (is_exiting.set(), worker.join()))
worker.start()
has_begun.wait()
"""


def test_a_program_can_wait_for_its_download_while_it_exits(tmp_path):
    subprocess.run([sys.executable, "-c", FINISHED_AT_EXIT, str(tmp_path / "f")], env=child_environment(), timeout=60, check=True)
    assert (tmp_path / "f").read_bytes() == b"whole"


def test_four_files_of_a_block_are_copied_at_once_and_a_larger_one_in_the_callers_thread():
    together = threading.Barrier(4, timeout=60)
    threads = []

    def copy(callback):
        threads.append(threading.current_thread())

    with TransferQueue(lambda transfer: nullcontext(Callback())) as queue:
        for name in "abcd":
            queue.add(Transfer(name, name, PART_BYTES, lambda callback: together.wait()))
        queue.add(Transfer("e", "e", PART_BYTES + 1, copy))
    assert threads == [threading.current_thread()]


def test_an_error_in_the_callers_thread_lets_the_earlier_transfers_finish():
    done = []

    def fail(callback):
        raise FileNotFoundError

    earlier = [Transfer("", str(number), 1, lambda callback, number=number: done.append(number)) for number in range(30)]
    with pytest.raises(FileNotFoundError):
        run_transfers([*earlier, Transfer("", "last", None, fail)], 31, Callback())
    assert sorted(done) == list(range(30))


def test_a_node_computes_the_crc_of_a_whole_file(files, top):
    files.pipe(top, content := random.Random(1).randbytes(3 << 20))
    assert files.api.size_and_crc(top) == (len(content), crc32c(content))


def test_a_callback_counts_every_file_in_the_callers_thread(files, top, here):
    threads = set()
    callback = Callback(hooks={"note": lambda *_, **__: threads.add(threading.current_thread())})
    files.put(str(here), top, recursive=True, callback=callback)
    assert callback.value == callback.size == 41 + 3 and threads == {threading.current_thread()}


def test_a_program_can_upload_while_it_exits(files, top, here):
    upload = f"atexit.register(F({files.cluster!r}).put, {str(here)!r}, {top!r}, recursive=True)"
    program = f"import atexit; from loggos.client.files.filesystem import LoggosFileSystem as F; {upload}"
    subprocess.run([sys.executable, "-c", program], env=child_environment(), check=True)
    assert len(files.find(top)) == 41


def test_cat_reads_small_files_in_a_batch_and_keeps_its_errors(files, top):
    contents = {f"{top}/{number}": bytes([number]) * (SMALL_BYTES + 1 if number == 7 else number) for number in range(30)}
    files.pipe(contents)
    relay = Relay(files, lambda request: request)
    assert files.cat(f"{top}/*") == contents
    assert relay.sent.count("OPENFILES") == relay.sent.count("OPEN") == 1
    paths = [*contents, f"{top}/absent"]
    assert files.cat(paths, on_error="omit") == contents
    assert isinstance(files.cat(paths, on_error="return")[f"{top}/absent"], FileNotFoundError)
    with pytest.raises(FileNotFoundError):
        files.cat(paths)


def test_a_pattern_of_a_command_takes_its_statuses_from_the_listing(file_server, top):
    shell = FsShell("ls", file_server.hosts, False)
    shell.fs.pipe({f"{top}/{name}": b"x" for name in ("a", "b/inner", *map(str, range(20)))})
    expected = [(path, shell.api.status(path)) for path in shell.fs.ls(top)]
    relay = Relay(shell.fs, lambda request: request)
    shell.api = shell.fs.api
    assert shell.glob(f"{top}/*") == expected
    assert len(relay.sent) < 5


def test_a_tree_is_listed_in_batches_that_leave_out_nothing(files, top):
    sizes = {f"{top}/{number:02}{'n' * 200}": 1 for number in range(40)} | {f"{top}/05-long": LISTING_ENTRIES + 1}
    paths = sorted(f"{folder}/{number}" for folder, size in sizes.items() for number in range(size))
    change_all(lambda path: files.api.set("MKDIRS", path), paths, str)
    relay = Relay(files, lambda request: request)
    assert files.glob(f"{top}/*/*") == paths
    assert relay.sent.count("LISTSTATUS_BATCH") == 3 and relay.sent.count("LISTDIRECTORIES") < 6
    assert files.find(top, withdirs=True) == sorted([top, *sizes, *paths])
    Relay(files, as_to_an_older_node)
    assert files.glob(f"{top}/*/*") == paths


@pytest.mark.parametrize("collection", [tuple, set, iter])
def test_cat_takes_any_collection_of_paths(files, top, collection):
    contents = {f"{top}/a": b"1", f"{top}/b": b"2"}
    files.pipe(contents)
    assert files.cat(collection(contents)) == contents
    assert files.cat(collection([f"{top}/a"])) == {f"{top}/a": b"1"}
