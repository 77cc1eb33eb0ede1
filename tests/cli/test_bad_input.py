"""Bad arguments, damaged data and unusual streams end a command with one line and the documented exit code."""

from __future__ import annotations

import gzip
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from loggos.client.files.filesystem import LoggosFileSystem
from loggos.testing import Cluster, start_cluster
from tests.cli.kit import DEADLINE_S, LOGGOS, environment, error_line, loggos, loggos_json, on_terminal

pytestmark = pytest.mark.process

NOT_UTF8 = os.fsdecode(b"\xff")
SET_TITLE = "\x1b]0;title\x07"  # sets the title of a terminal's window


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with start_cluster(kafka=True, files=True) as cluster:
        yield cluster


@pytest.fixture
def at(cluster: Cluster) -> tuple[str, str]:
    return "--cluster", cluster.hosts


@pytest.mark.parametrize(
    "words",
    [
        ["topic", "create", "t", "--partitions", "-5"],
        ["topic", "create", "t", "--replication", "99999"],
        ["topic", "alter", "t", "--partitions", "99999999999"],
        ["topic", "alter", "absent"],
        ["topic", "tail", "t", "--group", ""],
        ["group", "show", NOT_UTF8],
        ["znode", "ls", "--auth", f"user:{NOT_UTF8}"],
        ["fs", "find", "/", "-type", "x"],
    ],
    ids=ascii,
)
def test_an_invalid_argument_is_a_usage_error(at: tuple[str, str], words: list[str]) -> None:
    assert b"Traceback" not in loggos(*words, *at, code=2).stderr


def test_znode_takes_the_addresses_that_other_commands_take(cluster: Cluster) -> None:
    hosts = cluster.hosts
    assert b"zookeeper" in loggos("znode", "ls", "--cluster", f" {hosts} , {hosts},").stdout
    assert "is not host:port" in error_line("znode", "ls", "--cluster", f"{hosts},127.0.0.1:99999", code=2)
    assert "is not a znode path" in error_line("znode", "ls", "--cluster", f"{hosts}/a/../b", code=2)
    assert "does not exist" in error_line("znode", "ls", "--cluster", f"{hosts}/absent", code=1)


@pytest.mark.parametrize("command", ["status", "znode ls"])
def test_a_url_is_not_taken_for_a_host_and_a_chroot(cluster: Cluster, command: str) -> None:
    url = f"http://{cluster.hosts}"
    assert f"the address {url!r} is not host:port" in error_line(*command.split(), "--cluster", url, code=2)


def test_a_broker_may_be_written_as_in_kafkas_listeners(cluster: Cluster) -> None:
    loggos("topic", "ls", "--kafka", f"PLAINTEXT://{cluster.kafka}")


def test_every_name_that_zookeeper_allows_is_accepted(at: tuple[str, str]) -> None:
    assert loggos("znode", "create", "/no\u00a0break", *at).stdout.decode() == "/no\u00a0break\n"


def test_a_missing_topic_has_one_wording(cluster: Cluster) -> None:
    pytest.importorskip("confluent_kafka")
    for command in ("tail absent --quiet 1", "why absent/0"):
        line = error_line("topic", *command.split(), "--kafka", cluster.kafka, code=1)
        assert line.startswith("loggos: topic absent does not exist. ")


def test_stored_text_cannot_control_the_terminal(at: tuple[str, str]) -> None:
    pytest.importorskip("confluent_kafka")
    loggos("topic", "send", "titles", *at, stdin=SET_TITLE.encode())
    reset = loggos("group", "reset", SET_TITLE, "--topic", "titles", "--to", "earliest", *at)
    shown = [
        reset.stdout.decode(),
        on_terminal("group", "ls", *at),
        on_terminal("topic", "tail", "titles", "--from", "earliest", "--quiet", "0", *at),
        error_line("group", "show", f"absent{SET_TITLE}", *at, code=1),
    ]
    for text in shown:
        assert "\x1b]" not in text and r"\x1b]0;title" in text


def test_a_closed_standard_input_is_empty(at: tuple[str, str]) -> None:
    command = ["sh", "-c", 'exec "$@" <&-', "sh", *LOGGOS, "znode", "create", "/closed", "-", *at]
    done = subprocess.run(command, capture_output=True, env=environment(), timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, b"/closed\n", b"")


def test_a_pause_does_not_end_a_standard_input_that_is_non_blocking(cluster: Cluster, at: tuple[str, str]) -> None:
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    os.write(writer, b"one\ntw")
    command = [*LOGGOS, "topic", "send", "paused", "--key", "k", *at]
    with cluster.connect() as connected, subprocess.Popen(command, stdin=reader, env=environment()) as process:
        topic = connected.topic("paused", bytes)
        with open(reader, "rb"), open(writer, "wb") as pipe:
            next(topic.read("paused", timeout=DEADLINE_S))
            pipe.write(b"o\n")
            pipe.close()
            assert process.wait(DEADLINE_S) == 0
        assert [record.value for record in topic.read(timeout=0)] == [b"one", b"two"]


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_output_to_a_closed_pipe_fails_silently(at: tuple[str, str], unbuffered: str) -> None:
    loggos("topic", "send", "unread", *at, stdin=b"one\n")
    reader, writer = os.pipe()
    os.close(reader)
    command = [*LOGGOS, "topic", "tail", "unread", "--from", "earliest", *at]
    with open(writer, "wb") as pipe:
        variables = environment(PYTHONUNBUFFERED=unbuffered)
        done = subprocess.run(command, stdout=pipe, stderr=subprocess.PIPE, env=variables, timeout=DEADLINE_S, check=False)
    assert (done.returncode, done.stderr) == (1, b"")


def test_the_prompt_of_topic_rm_is_not_output(at: tuple[str, str]) -> None:
    assert b"This deletes topic" in loggos("topic", "rm", "kept", *at, stdin=b"n\n", code=1).stderr


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_output_that_is_cut_short_fails(cluster: Cluster, at: tuple[str, str], tmp_path: Path, unbuffered: str) -> None:
    """A disk that fills up accepts a part of one write, as the file size limit does."""
    LoggosFileSystem(cluster.hosts).pipe("/long", bytes(50_000))
    with open(tmp_path / "copy", "wb") as copy:
        done = subprocess.run(
            [*LOGGOS, "fs", "cat", "/long", *at],
            stdout=copy,
            stderr=subprocess.PIPE,
            env=environment(PYTHONUNBUFFERED=unbuffered, PYTHONDONTWRITEBYTECODE="1"),
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, 10_000)),
            timeout=DEADLINE_S,
            check=False,
        )
    assert (done.returncode, done.stderr) == (1, b"loggos: cannot write the output: File too large\n")


def test_text_reports_each_damaged_file_and_continues(cluster: Cluster, at: tuple[str, str]) -> None:
    whole = gzip.compress(b"last\n")
    damaged = {"/z/cut.gz": whole[:11], "/z/flipped.gz": whole[:10] + b"\xff" * 20}
    damaged |= {f"/z/text.{extension}": b"not compressed at all" for extension in ("xz", "zip", "bz2")}
    LoggosFileSystem(cluster.hosts).pipe({**damaged, "/z/whole.gz": whole})
    done = loggos("fs", "text", *damaged, "/z/whole.gz", *at, code=1)
    assert done.stdout == b"last\n"
    assert [line.split("'")[0] for line in done.stderr.decode().splitlines()] == [f"text: `{path}" for path in damaged]


def test_a_file_command_continues_after_a_path_fails(cluster: Cluster, at: tuple[str, str]) -> None:
    LoggosFileSystem(cluster.hosts).pipe({"/sums/a": b"a", "/sums/b": b"b"})
    assert loggos("fs", "checksum", "/sums", "/sums/a", *at, code=1).stdout.startswith(b"/sums/a\t")
    loggos("fs", "setfattr", "-n", "user.x", "-v", "1", "/sums/b", *at)
    assert b"# file: /sums/b" in loggos("fs", "getfattr", "-n", "user.x", "/sums/*", *at, code=1).stdout


INTERRUPTED_AT_IMPORT = """
import sys

class Interrupts:
    def find_spec(self, name, path, target=None):
        if name == "typer":
            raise KeyboardInterrupt

sys.meta_path.insert(0, Interrupts())
from loggos.__main__ import main
main()
"""


def test_ctrl_c_during_the_imports_prints_no_traceback() -> None:
    command = [sys.executable, "-c", INTERRUPTED_AT_IMPORT, "--version"]
    done = subprocess.run(command, capture_output=True, env=environment(), timeout=DEADLINE_S, check=False)
    assert done.returncode != 0 and done.stderr == b""


def test_an_infinite_prediction_is_null_in_json(tmp_path: Path) -> None:
    pytest.importorskip("scipy")
    (table := tmp_path / "linear.csv").write_text("load,throughput\n" + "".join(f"{2**n},{100 * 2**n}\n" for n in range(6)))
    (predicted,) = loggos_json("plan", "fit", str(table), "--at", "1e308", "--force")["predictions"].values()
    assert predicted["high"] is None


def test_an_empty_local_path_is_not_the_working_directory(cluster: Cluster, at: tuple[str, str], tmp_path: Path) -> None:
    """An unset shell variable gives such a path."""
    (tmp_path / "private").touch()
    command = [*LOGGOS, "fs", "put", "", "/unset", *at]
    done = subprocess.run(command, capture_output=True, cwd=tmp_path, env=environment(), timeout=DEADLINE_S, check=False)
    assert done.returncode == 2 and b"a local path is empty" in done.stderr
    assert not LoggosFileSystem(cluster.hosts).exists("/unset")


def test_a_table_on_a_terminal_shows_names_whole_and_unchanged(at: tuple[str, str]) -> None:
    loggos("topic", "create", "named", *at)
    for group in ("app:key:v1", "q" * 200 + "-end"):
        loggos("group", "reset", group, "--topic", "named", "--to", "earliest", *at)
    shown = on_terminal("group", "ls", *at)
    assert "app:key:v1" in shown and shown.count("q") == 200 and "…" not in shown


INTERRUPTED_BETWEEN_READS = """
import _thread, fcntl, os, signal, termios, threading, time
from loggos.__main__ import main

signal.signal(signal.SIGINT, signal.default_int_handler)  # a test run in the background inherits "ignore"
reader, writer = os.pipe()
os.dup2(reader, 0)

def write_slowly():
    os.write(writer, b"first")
    while any(fcntl.ioctl(reader, termios.FIONREAD, bytes(4))):
        time.sleep(0.01)
    _thread.interrupt_main()  # like a signal that arrives between two system calls, this interrupts none
    os.write(writer, b"second")
    time.sleep(20)
    os._exit(99)

threading.Thread(target=write_slowly, daemon=True).start()
main()
"""


@pytest.mark.parametrize("command", ["put", "append"])
def test_ctrl_c_stops_an_upload_of_slow_input(at: tuple[str, str], command: str) -> None:
    words = [sys.executable, "-c", INTERRUPTED_BETWEEN_READS, "fs", command, "-", f"/slow-{command}", *at]
    done = subprocess.run(words, capture_output=True, env=environment(), timeout=DEADLINE_S, check=False)
    assert done.returncode == 130, done
