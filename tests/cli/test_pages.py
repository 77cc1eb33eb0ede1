"""README.md and docs/operations.md: what they tell people to type works as it stands, but for addresses and directories."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest
from kazoo.client import KazooClient
from typer.testing import CliRunner

from loggos.__main__ import TOOLS
from loggos.cli.main import build_app
from loggos.cli.ports import ports_of
from loggos.cli.status import cluster_status
from loggos.host.processes import child_environment
from loggos.testing import start_cluster
from loggos.testing.supervisor import reserve_ports
from tests.interop.cluster import eventually

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
OPERATIONS = (ROOT / "docs" / "operations.md").read_text("utf-8")
BENCHMARKS = (ROOT / "bench" / "README.md").read_text("utf-8")
LOGGOS = [sys.executable, "-m", "loggos"]
FIRST_SCREEN_LINES = 30


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.M | re.S)


def typed(page: str) -> list[list[str]]:
    """The lines that people type, as words, without comments."""
    lines = re.findall(r"^(?: {4}| {7})(\S.*)$", page, re.M) + "".join(blocks(page, "sh")).splitlines()
    return [shlex.split(line, comments=True) for line in lines]


def test_the_first_screen_says_how_to_begin_and_leads_to_production() -> None:
    screen = "\n".join(README.splitlines()[:FIRST_SCREEN_LINES])
    assert [words for words in typed(screen) if words[0] in ("pip", "loggos")] == [["pip", "install", ".[all]"], ["loggos", "up"]]
    assert "cluster.lock(" in blocks(screen, "python")[0]
    production = README[README.index("## In production") :].partition("\n## ")[0]
    assert "loggos init" in production and "loggos join" in production
    for other_way in ('pip install "loggos[all] @ git+', "pip wheel "):
        assert f"`{other_way}" in OPERATIONS


@cache
def help_of(*command: str) -> str:
    done = CliRunner().invoke(build_app(TOOLS, command), [*command, "--help"], env={"COLUMNS": "200"})
    assert done.exit_code == 0, done.output
    return re.sub(r"\x1b\[[0-9;]*m", "", done.output)


@pytest.mark.parametrize("page", [README, OPERATIONS, BENCHMARKS], ids=["README.md", "operations.md", "bench/README.md"])
def test_every_command_that_is_named_exists(page: str) -> None:
    """With the options that it is given."""
    app = build_app(TOOLS)
    known = {command.name or command.callback.__name__ for command in app.registered_commands}  # type: ignore[union-attr]
    groups = {group.name for group in app.registered_groups}
    commands = [words[words.index("loggos") + 1 :] for words in typed(page) if "loggos" in words and words[0] != "git"]
    commands += [shlex.split(text) for text in re.findall(r"`loggos ([^`]+)`", page)]
    assert len(commands) >= 3
    for words in commands:
        if words[0].startswith("-") or words in [[group] for group in groups] or "…" in words:
            continue
        assert words[0] in known | groups, words
        command = words[: 2 if words[0] in groups else 1]
        told = help_of(*command)
        for option in (word for word in words if word.startswith("--")):
            assert option in told, words


def test_what_is_said_of_extras_can_be_pasted() -> None:
    """zsh takes bare brackets for a pattern."""
    files = [*(ROOT / "src").rglob("*.py"), *(ROOT / "docs").rglob("*.md")]
    said = [path.read_text("utf-8") for path in files]
    named = re.findall(r"pip install (\S+\[\S+)", "\n".join([README, *said]))
    assert len(named) >= 5 and [word for word in named if word[0] not in "'\""] == []


# --- docs/operations.md: a cell of three machines ------------------------------------------------------------------------------

Command = Callable[[int, Path, int], list[str]]  # of a node's number, its directory, the first port of the cell


def elsewhere(text: str, base: int) -> str:
    """The page's machines, each a set of ports here."""
    return re.sub(r"(?:10\.0\.0\.|node)(\d):2185", lambda found: f"127.0.0.1:{ports_of(base, int(found[1])).peer}", text)


def by_systemd(number: int, data: Path, base: int) -> list[str]:
    """The unit's command, with the page's configuration."""
    text = elsewhere(blocks(OPERATIONS, "toml")[0], base).replace("id = 1 ", f"id = {number} ")
    text = text.replace("/var/lib/loggos", str(data))
    ports = ports_of(base, number)
    config = data.with_suffix(".toml")
    config.write_text(f"{text}\n[ports]\nzookeeper = {ports.zookeeper}\nconsole = {ports.console}\n")
    found = re.search(r"^ExecStart=\S+/loggos (.*)$", blocks(OPERATIONS, "ini")[0], re.M)
    assert found is not None
    return [*LOGGOS, *found[1].replace("/etc/loggos.toml", str(config)).split()]


def by_docker(number: int, data: Path, base: int) -> list[str]:
    """The image's entry point, with the arguments of `docker run`."""
    entry = json.loads(re.findall(r"^ENTRYPOINT (.*)$", OPERATIONS, re.M)[0])
    run = elsewhere(re.findall(r"^ {4}docker run .* loggos (--id .*)$", OPERATIONS, re.M)[0], base)
    words = [word.replace("/var/lib/loggos", str(data)) for word in entry[1:]] + run.replace("--id 1", f"--id {number}").split()
    return [*LOGGOS, *words, "--base-port", str(ports_of(base, number).zookeeper)]


@contextmanager
def cell_of(command: Command, folder: Path) -> Iterator[int]:
    """Three nodes that run; the first port."""
    guard, base = reserve_ports(3)
    running: list[subprocess.Popen[bytes]] = []
    with guard:
        try:
            for number in (1, 2, 3):
                words = command(number, folder / f"node{number}", base)
                running.append(subprocess.Popen(words, env=child_environment(), cwd=folder))
            yield base
        finally:
            for process in running:
                process.terminate()
            assert [process.wait(60) for process in running] == [0] * len(running)


@pytest.mark.parametrize("command", [by_systemd, by_docker])
def test_three_machines_become_a_cell(command: Command, tmp_path: Path) -> None:
    with cell_of(command, tmp_path) as base:
        hosts = [f"127.0.0.1:{ports_of(base, number).zookeeper}" for number in (1, 2, 3)]
        client = KazooClient(",".join(hosts), timeout=20.0)
        client.start(100)
        client.create("/written", b"")
        client.stop()
        client.close()

        def modes() -> list[str]:
            return sorted(answer.get("mode", "") for answer in cluster_status(hosts[0], 5.0))  # of one address the whole cell

        eventually("one leads and two follow", lambda: modes() == ["follower", "follower", "leader"])


def test_the_figures_to_watch_are_there() -> None:
    named = set(re.findall(r"^\| `(\w+)` \|", OPERATIONS, re.M))
    assert len(named) >= 5
    with start_cluster(kafka=True) as cluster, urllib.request.urlopen(cluster.nodes[0]["console"] + "/metrics") as answer:
        there = {line.split()[0] for line in answer.read().decode().splitlines() if not line.startswith("#")}
    assert named - there == set()
