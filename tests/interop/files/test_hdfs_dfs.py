"""commands.txt by Hadoop's own `hdfs dfs` on Loggos; it says the same of a real HDFS, and our `hadoop fs` passes it, too."""

from __future__ import annotations

import gzip
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import chdir, contextmanager
from pathlib import Path

import pytest

from loggos.cli.fs.main import main
from loggos.client.files.filesystem import LoggosFileSystem
from tests.client.files.servers import hadoop_in

pytestmark = [pytest.mark.process, pytest.mark.interop]
HERE = Path(__file__).parent
STEPS = [[part.strip() for part in line.split("|")] for line in (HERE / "commands.txt").read_text("utf-8").splitlines()[1:]]
LARGE = b"".join(b"%09d\n" % number for number in range(250_000))
# Times; what Hadoop logs or says while it waits; the usage after a mistake.
VARYING = re.compile(
    r"\d{4}-\d\d-\d\d \d\d:\d\d|^(Moved: |Waiting for |WARN).*\n|^[Uu]sage: (?s:.*)|webhdfs://[\d.:]+", re.MULTILINE
)
Outcome = tuple[int, str, str]


@contextmanager
def commands(address: str, local: Path) -> Iterator[list[list[str]]]:
    """Makes what they need, and checks afterwards what they have downloaded."""
    (local / "tree").mkdir()
    files = {"small": b"hello\n", "large": LARGE, "tree/leaf": b"green", "tree/packed.gz": gzip.compress(b"unpacked")}
    for name, content in files.items():
        (local / name).write_bytes(content)
    fs = LoggosFileSystem(webhdfs=address)
    fs.mkdir("/w")
    fs.allow_snapshots("/w")
    yield [
        ["-fs", f"webhdfs://{address}", "-Ddfs.replication=1", "-Dfs.webhdfs.impl.disable.cache=true", *words.split()]
        for words, _, _ in STEPS
    ]
    assert (local / "got").read_bytes() == LARGE
    assert (local / "merged").read_bytes() == b"hello\n" * 3 + b"helgreen\ngreen\n"


def by_hadoop(address: str, local: Path) -> list[Outcome]:
    java, *rest = hadoop_in(local).command(str(HERE / "Commands.java"))
    if shutil.which("javac") is None:
        pytest.skip("no java compiler, so no program on Hadoop's API")
    with commands(address, local) as lines:
        script, environment = "\n".join(map("\t".join, lines)), os.environ | {"LC_ALL": "C.UTF-8"}
        quick = [java, "-XX:TieredStopAtLevel=1", *rest]
        done = subprocess.run(quick, input=script, cwd=local, env=environment, capture_output=True, encoding="utf-8", check=False)
        assert done.returncode == 0, done.stderr
        reported = done.stdout.split("\0")[:-1]
        run = list(zip(map(int, reported[1::2]), reported[::2], done.stderr.split("\0")[:-1], strict=True))
        assert not (found := unexpected(run)), found
    return run


def differences(*runs: list[Outcome]) -> str:
    steady = [[(code, VARYING.sub("", out), VARYING.sub("", err)) for code, out, err in run] for run in runs]
    return "".join(f"\n{step[0]}\n{one}\n{other}" for step, one, other in zip(STEPS, *steady, strict=True) if one != other)


@pytest.fixture(scope="module")
def on_loggos(with_trash, tmp_path_factory):
    return by_hadoop(with_trash, tmp_path_factory.mktemp("local"))


def unexpected(run: list[Outcome]) -> str:
    wrong = [
        (step, each)
        for step, each in zip(STEPS, run, strict=True)
        if each[0] != int(step[1]) or not re.search(step[2], each[1] + each[2])
    ]
    return "".join(f"\n{step}: {each}" for step, each in wrong)


def test_hadoops_shell_works_on_loggos(on_loggos):
    assert unexpected(on_loggos) == ""


def test_ours_does_the_same(with_trash, tmp_path, capsys):
    cluster = f"127.0.0.1:{int(with_trash.partition(':')[2]) - 2}"
    with commands(with_trash, tmp_path), chdir(tmp_path):
        ours = [(main([*words.split(), "--cluster", cluster], "hadoop fs"), *capsys.readouterr()) for words, _, _ in STEPS]
        assert not (found := unexpected(ours)), found


@pytest.mark.full
def test_hadoops_shell_prints_the_same_for_loggos_and_hdfs(on_loggos, hdfs, tmp_path):
    assert not (found := differences(on_loggos, by_hadoop(hdfs.webhdfs[0].removeprefix("http://"), tmp_path))), found
