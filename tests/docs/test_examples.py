"""The examples of a page run unedited, in the page's order, and print what the page shows.

Each page gets a plain `loggos up` in a network namespace of its own, where the default ports are free. An example finds
only the packages that the page has named above it. The guides whose examples need more set-up have their own tests, next to the
tests of their service.
"""

import json
import re
import shutil

import pytest

from tests.cli.kit import variables
from tests.databases.postgres import programs
from tests.databases.postgres.kit import needs_postgres
from tests.docs.procedures.pages import block
from tests.docs.terminal import ROOT, terminal
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]
needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")


def read(page):
    return (ROOT / page).read_text("utf-8")


def run_page(page, directory, count=None):
    """Run the `python` and `sh` blocks, and return their outputs. A `text` block must equal the output before it.

    A block whose first line is a comment with only a file name is saved under that name instead. With `count`, only so many
    blocks are used: the others are fragments, or need another system.
    """
    blocks = list(re.finditer(r"^```(python|sh|text|toml)\n(.*?)^```", read(page), re.M | re.S))
    outputs = []
    with terminal(directory) as run:
        for found in blocks[:count]:
            language, text = found.groups()
            if language == "text":
                assert outputs[-1] == text
            elif named := re.match(r"# (\w+\.\w+)\n", text):
                (directory / named[1]).write_text(text, "utf-8")
            elif language != "toml" and not text.startswith("def test_"):
                run.install_named_in(found.string[: found.start()])
                outputs.append(run(text, language))
    return outputs


def test_the_tutorial_for_data(tmp_path):
    outputs = run_page("docs/data-tutorial.md", tmp_path)
    assert "archived 3 orders\n" in outputs
    assert outputs[-1] == "coffee\t1\ntea\t5\n"


@needs_curl
def test_the_fleet_guide(tmp_path):
    rollout, *_ = run_page("docs/guides/fleet.md", tmp_path)
    assert "hello: ready; 2 of 2 replicas ready" in rollout
    assert "kind: Deployment" in (tmp_path / "deploy/kubernetes.yaml").read_text("utf-8").replace('"', "")


@needs_postgres
@pytest.mark.full
def test_the_databases_guide(tmp_path):
    with variables(PIP_NO_INDEX="1", PIP_FIND_LINKS=str(programs.wheels())):
        run_page("docs/guides/databases.md", tmp_path)
    assert "tea" in (tmp_path / "dump.sql").read_text("utf-8")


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
        run.install_named_in(page.partition("```")[0])
        run(deploy)
        assert json.loads(run(order))["product"] == "tea"
        assert "<html" in run("curl -fsL " + re.search(r"`(http://[\d.:]+)`", page)[1])


@needs_curl
def test_the_s3_guide(tmp_path):
    assert run_page("docs/guides/s3.md", tmp_path)[-1] == "hello\n"


def test_the_streams_guide(tmp_path):
    assert run_page("docs/guides/streams.md", tmp_path, count=2) == ["records not delivered: 0\n", "3\n3\n"]


def test_the_files_guide(tmp_path):
    (listing,) = run_page("docs/guides/files.md", tmp_path, count=1)
    assert "/tables/n.parquet" in listing


def test_the_coordination_guide(tmp_path):
    token, _, batches, settings, members, locked, _, quotas = run_page("docs/guides/coordination.md", tmp_path, count=-1)
    assert int(token) > 0
    assert batches.endswith("scheduling batch 2\n")
    assert settings.startswith("5 5\n")
    assert members.startswith("['http://10.0.0.1:8081']\n")
    assert locked == "working\n"
    assert "/carts: znodes 2 (soft limit 800" in quotas


@needs_curl
def test_the_recipes(tmp_path):
    page = read("docs/guides/recipes.md")
    *named, queue, with_asyncio = re.findall(r"^```python\n(.*?)^```", page, re.M | re.S)
    for text in named:
        (tmp_path / re.match(r'"""(\w+\.py)', text)[1]).write_text(text, "utf-8")
    with terminal(tmp_path) as run:
        run.install_named_in(page)
        run.variables.update(re.findall(r"^    export (\w+)=(.*)", page, re.M))
        assert run('loggos status --cluster "$ZOOKEEPER"').count("follower") == 2
        assert run("python report.py; python report.py").count("is made") == 1
        server = re.search(r'app\.py: (.*)"""', page)[1]
        assert "reminders sent" in run.start(server).readline()
        assert json.loads(run(re.search(r"`(curl .*?)`", page)[1] + " --retry 9 --retry-connrefused"))["leader"]
        shop = run.start("python shop.py")
        assert shop.readline() == "Welcome! 0 % off\n"
        run("python discount.py 20")
        assert shop.readline() == "Welcome! 20 % off\n"
        assert run("python number.py; python invoice.py ACME") == "1\n2\n"
        assert run(queue, "python") == "{'to': 'ann@example.org'} 1\n"
        assert run(with_asyncio, "python") == "{'day': 'Monday'}\n"


@needs_curl
@pytest.mark.full
def test_the_readme_of_the_shop(tmp_path):
    commands = re.findall(r"^    (.*)", read("examples/shop/README.md").partition("\n## ")[0], re.M)
    shutil.copytree(ROOT / "examples", tmp_path / "examples")
    with terminal(tmp_path) as run:
        run.install_named_in(read("examples/shop/README.md"))
        _, order, listing, report, _ = map(run, commands)
        assert json.loads(order)["product"] == "tea"
        assert "promotions" in listing and "total" in report
        wait_for(lambda: "tea" in run(commands[-1]), "the sink copies the order", poll_s=1)


def test_the_configuration_and_the_units_command_of_the_operations_page(site):
    command = re.search(r"^ExecStart=\S+/(loggos .*)", block("operations.md", "[Unit]"), re.M)[1]
    for number in (1, 2, 3):
        machine = site.machine(number)
        machine.path("/etc/loggos.toml").write_text(block("operations.md", "[voters]").replace("id = 1 ", f"id = {number} "))
        machine.start(command)
    site.laptop.until("loggos status --cluster 10.0.0.1:2181", "10.0.0.3")
    site.laptop.run("loggos znode create /written --cluster 10.0.0.3:2181")


@pytest.mark.full
def test_the_locks_guide(tmp_path):
    commands, pages, sequencers = run_page("docs/guides/locks.md", tmp_path)
    assert re.match(r"holding the lock with token \d+\n", commands)
    assert commands.endswith("A lock-delay of 30 s is set on /locks.\n")
    assert "writing page 2" in pages
    assert sequencers == "True\nFalse\n"


def test_the_tables_guide(tmp_path):
    _, _, query, *_ = run_page("docs/guides/tables.md", tmp_path)
    assert "coffee" in query and "pieces is text" in query


def test_the_planning_guide(tmp_path):
    page = read("docs/guides/planning.md")
    (tmp_path / "intent.toml").write_text(page.split("## Intents")[1].split("```toml\n")[1].split("```")[0], "utf-8")
    (answer,) = run_page("docs/guides/planning.md", tmp_path)
    assert answer.split()[:2] == ["4", "small"]


@pytest.mark.full
def test_the_schemas_guide(tmp_path):
    assert "stored the schema" in run_page("docs/guides/schemas.md", tmp_path)[-1]
