"""The examples of a page run in the page's order against a real cluster, and print what the page shows.

The guides whose examples need more set-up have their own tests, next to the tests of their service.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from loggos.host.processes import child_environment
from loggos.testing import start_cluster

ROOT = Path(__file__).parents[2]
pytestmark = [pytest.mark.process, pytest.mark.slow]


def run_page(page, directory, fleet=False):
    """Run the `python` and `sh` blocks, and return their outputs. A `text` block must equal the output before it.

    A block whose first line is a comment with only a file name is saved under that name instead.
    """
    blocks = re.findall(r"^```(python|sh|text|toml)\n(.*?)^```", (ROOT / page).read_text("utf-8"), re.M | re.S)
    shutil.copy(ROOT / "README.md", directory)
    outputs = []
    with start_cluster(1, kafka=True, files=True, fleet=fleet) as cluster:
        proxy = cluster.nodes[0]["proxy"] if fleet else ""
        environment = {**child_environment(), "LOGGOS_CLUSTER": cluster.hosts, "LOGGOS_JOBS": os.fspath(directory / "jobs")}
        for language, text in blocks:
            if language == "text":
                assert outputs[-1] == text
            elif named := re.match(r"# (\w+\.\w+)\n", text):
                (directory / named[1]).write_text(text, "utf-8")
            elif language != "toml" and not text.startswith("def test_"):
                script = directory / f"example{len(outputs)}.{'py' if language == 'python' else 'sh'}"
                prelude = "" if language == "python" else f'set -e; loggos() {{ "{sys.executable}" -m loggos "$@"; }}\n'
                local = text.replace("127.0.0.1:2181", cluster.hosts).replace("http://127.0.0.1:8000", proxy)
                script.write_text(prelude + local, "utf-8")
                command = [sys.executable if language == "python" else "sh", script]
                done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True)
                assert done.returncode == 0, f"{text}\n{done.stderr}"
                outputs.append(done.stdout)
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


def test_the_fleet_guide(tmp_path):
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    rollout, *_ = run_page("docs/guides/fleet.md", tmp_path, fleet=True)
    assert "hello: ready; 2 of 2 replicas ready" in rollout
    assert "kind: Deployment" in (tmp_path / "deploy/kubernetes.yaml").read_text("utf-8").replace('"', "")


def test_the_sql_guide(tmp_path):
    outputs = run_page("docs/guides/sql.md", tmp_path)
    assert "topics.orders" in "".join(outputs)
    assert (tmp_path / "orders.parquet").read_bytes().startswith(b"PAR1")


def test_the_webhdfs_guide(tmp_path):
    (listing,) = run_page("docs/guides/webhdfs.md", tmp_path)
    assert "/docs/README.md" in listing


def test_the_tables_guide(tmp_path):
    _, _, query, *_ = run_page("docs/guides/tables.md", tmp_path)
    assert "coffee" in query and "$.pieces" in query


def test_the_planning_guide(tmp_path):
    page = (ROOT / "docs/guides/planning.md").read_text("utf-8")
    (tmp_path / "intent.toml").write_text(page.split("```toml\n")[1].split("```")[0], "utf-8")
    (answer,) = run_page("docs/guides/planning.md", tmp_path)
    assert answer.split()[:2] == ["4", "small"]
