"""The examples of a page run unedited, in the page's order, and print what the page shows.

Each page gets a plain `loggos up` in a network namespace of its own, where the default ports are free. The guides whose examples
need more set-up have their own tests, next to the tests of their service.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.cli.kit import DEADLINE_S, environment
from tests.members.network import PrivateNetwork
from tests.skip_ledger import may_make_networks

ROOT = Path(__file__).parents[2]
pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.skipif(not may_make_networks(), reason="this user cannot create network namespaces"),
]
needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


@contextmanager
def terminal(directory):
    """Start `loggos up`, and yield a function that runs a block of code beside it in `directory`, and returns its output."""
    home = directory.with_name(f"{directory.name}-home")
    home.mkdir()
    (home / "loggos").write_text(f'#!/bin/sh\nexec "{sys.executable}" -m loggos "$@"\n')
    (home / "loggos").chmod(0o755)
    shutil.copy(ROOT / "README.md", directory)
    variables = environment(PATH=f"{home}:{os.environ['PATH']}", LOGGOS_JOBS=str(home / "jobs"), no_proxy="*")

    def run(text, language="sh"):
        script = directory / ("example.py" if language == "python" else "example.sh")
        script.write_text(text, "utf-8")
        command = [*inside, *([sys.executable] if language == "python" else ["sh", "-e"]), script]
        done = subprocess.run(command, cwd=directory, env=variables, capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, f"{text}\n{done.stderr}"
        return done.stdout

    with ExitStack() as stack:
        inside = PrivateNetwork(stack).switch
        up = subprocess.Popen([*inside, "loggos", "up", "--json"], cwd=home, env=variables, stdout=subprocess.PIPE)
        stack.enter_context(up)
        stack.callback(up.terminate)
        assert up.stdout.readline(), "the cluster did not start"
        yield run


def read(page):
    return (ROOT / page).read_text("utf-8")


def run_page(page, directory, count=None):
    """Run the `python` and `sh` blocks, and return their outputs. A `text` block must equal the output before it.

    A block whose first line is a comment with only a file name is saved under that name instead. With `count`, only so many
    blocks are used: the others are fragments, or need another system.
    """
    blocks = re.findall(r"^```(python|sh|text|toml)\n(.*?)^```", read(page), re.M | re.S)
    outputs = []
    with terminal(directory) as run:
        for language, text in blocks[:count]:
            if language == "text":
                assert outputs[-1] == text
            elif named := re.match(r"# (\w+\.\w+)\n", text):
                (directory / named[1]).write_text(text, "utf-8")
            elif language != "toml" and not text.startswith("def test_"):
                outputs.append(run(text, language))
    return outputs


def test_the_readme(tmp_path):
    lock, counter, topic, files, sql, balancer, _ = run_page("README.md", tmp_path)
    assert "customer-7" in sql
    assert re.fullmatch(r"holding the lock with fencing token \d+\n", lock)
    assert (counter, topic) == ("1\n", "{'pieces': 3}\n")
    assert "/sorted/_SUCCESS" in files
    assert "10.0.0." in balancer
    assert "<svg" in (tmp_path / "plan.html").read_text("utf-8")


def test_the_tutorial(tmp_path):
    outputs = run_page("docs/tutorial.md", tmp_path)
    assert "archived 3 orders\n" in outputs
    assert outputs[-1] == "coffee\t1\ntea\t5\n"


@needs_curl
def test_the_fleet_guide(tmp_path):
    rollout, *_ = run_page("docs/guides/fleet.md", tmp_path)
    assert "hello: ready; 2 of 2 replicas ready" in rollout
    assert "kind: Deployment" in (tmp_path / "deploy/kubernetes.yaml").read_text("utf-8").replace('"', "")


def test_the_sql_guide(tmp_path):
    outputs = run_page("docs/guides/sql.md", tmp_path)
    assert "topics.orders" in "".join(outputs)
    assert (tmp_path / "orders.parquet").read_bytes().startswith(b"PAR1")


@needs_curl
def test_the_webhdfs_guide(tmp_path):
    page = read("docs/guides/webhdfs.md")
    upload, download = re.findall(r"^    (curl .*127.0.0.1.*)", page, re.M)
    (tmp_path / "notes.txt").write_text("notes")
    with terminal(tmp_path) as run:
        assert "/docs/README.md" in run(page.split("```sh\n")[1].split("```")[0])
        run(f"USER=$(id -un)\n{upload}")
        assert run("loggos fs cat /docs/notes.txt") == "notes"
        assert run(download) == read("README.md")


@needs_curl
@pytest.mark.full
def test_the_console_guide(tmp_path):
    page = read("docs/guides/console.md")
    up, deploy, order = re.findall(r"^\$ (.*)", page, re.M)[:3]
    assert up == "loggos up"
    shutil.copytree(ROOT / "examples", tmp_path / "examples")
    with terminal(tmp_path) as run:
        run(deploy)
        assert json.loads(run(order))["product"] == "tea"
        assert "<html" in run("curl -fsL " + re.search(r"`(http://[\d.:]+)`", page)[1])


def test_the_streams_guide(tmp_path):
    assert run_page("docs/guides/streams.md", tmp_path, count=2) == ["records not delivered: 0\n", "3\n3\n"]


def test_the_files_guide(tmp_path):
    (listing,) = run_page("docs/guides/files.md", tmp_path, count=1)
    assert "/tables/n.parquet" in listing


@pytest.mark.full
def test_the_coordination_guide(tmp_path):
    (token,) = run_page("docs/guides/coordination.md", tmp_path, count=1)
    assert int(token) > 0


@pytest.mark.full
def test_the_locks_guide(tmp_path):
    commands, pages, sequencers = run_page("docs/guides/locks.md", tmp_path)
    assert re.match(r"holding the lock with token \d+\n", commands)
    assert commands.endswith("A lock-delay of 30 s is set on /locks.\n")
    assert "writing page 2" in pages
    assert sequencers == "True\nFalse\n"


def test_the_tables_guide(tmp_path):
    _, _, query, *_ = run_page("docs/guides/tables.md", tmp_path)
    assert "coffee" in query and "$.pieces" in query


def test_the_planning_guide(tmp_path):
    page = read("docs/guides/planning.md")
    (tmp_path / "intent.toml").write_text(page.split("```toml\n")[1].split("```")[0], "utf-8")
    (answer,) = run_page("docs/guides/planning.md", tmp_path)
    assert answer.split()[:2] == ["4", "small"]
