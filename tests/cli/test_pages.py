"""README.md and docs/operations.md: the commands, options and metrics that they name exist. tests/docs runs the examples."""

from __future__ import annotations

import re
import shlex
import urllib.request
from functools import cache
from pathlib import Path

import pytest
from typer.testing import CliRunner

from loggos.__main__ import TOOLS
from loggos.cli.main import build_app
from loggos.testing import start_cluster

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
OPERATIONS = (ROOT / "docs" / "operations.md").read_text("utf-8")
MONITORING = (ROOT / "docs" / "monitoring.md").read_text("utf-8")
BENCHMARKS = (ROOT / "bench" / "README.md").read_text("utf-8")
FIRST_SCREEN_LINES = 30


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", page, re.M | re.S)


def typed(page: str) -> list[list[str]]:
    """The lines that people type, as words, without comments."""
    lines = re.findall(r"^(?: {4}| {7})(\S.*)$", page, re.M) + "".join(blocks(page, "sh")).splitlines()
    return [shlex.split(line, comments=True) for line in lines]


def test_the_first_screen_says_how_to_begin_and_leads_to_production() -> None:
    screen = "\n".join(README.splitlines()[:FIRST_SCREEN_LINES])
    commands = [" ".join(words) for words in typed(screen)]
    for beginning in ("loggos up", "loggos fleet apply", "curl", "python3 dev.py test"):
        assert any(command.startswith(beginning) for command in commands), beginning
    assert [command for command in commands if "pip" in command] == ["pip install ."]
    production = README[README.index("## In production") :].partition("\n## ")[0]
    assert "loggos setup" in production and "(docs/production.md)" in production
    for other_way in ('pip install "loggos @ git+', "pip wheel "):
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
        if command == ["backup", "schedule"]:
            command.append(words[2])  # a subcommand, or a URL, which implies `set`
        help_text = help_of(*command)
        for option in (word for word in words if word.startswith("--")):
            assert option in help_text, words


def test_what_is_said_of_extras_can_be_pasted() -> None:
    """zsh takes bare brackets for a pattern."""
    files = [*(ROOT / "src").rglob("*.py"), *(ROOT / "docs").rglob("*.md")]
    said = [path.read_text("utf-8") for path in files]
    named = re.findall(r"pip install (\S+\[\S+)", "\n".join([README, *said]))
    assert len(named) >= 5 and [word for word in named if word[0] not in "'\""] == []


def test_the_figures_to_watch_are_there() -> None:
    named = set(re.findall(r"^\| `(\w+)` \|", MONITORING.partition("## Prometheus")[2], re.M))
    assert len(named) >= 5
    with start_cluster(kafka=True) as cluster, urllib.request.urlopen(cluster.nodes[0]["console"] + "/metrics") as answer:
        there = {re.split("[ {]", line)[0] for line in answer.read().decode().splitlines() if not line.startswith("#")}
    assert named - there == set()
