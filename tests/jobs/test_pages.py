"""The programs of guides/jobs.md and guides/files.md run as they stand."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from loggos.host.processes import child_environment
from tests.jobs.kit import counted, text, tree

pytestmark = pytest.mark.process


def run(page, hosts=""):
    blocks = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[2] / "docs" / page).read_text("utf-8"), re.DOTALL)
    Path("page.py").write_text("\n".join(blocks).replace("127.0.0.1:2181", hosts))
    subprocess.run([sys.executable, "page.py"], env=child_environment(), check=True)


def test_jobs():
    run("guides/jobs.md")
    assert text("counts").splitlines() == counted() and set(text("halved").split()[1::2]) == {"0", "1"}


def test_files(cell):
    run("guides/files.md", cell.hosts)
    assert sorted(tree(f"loggos://{cell.hosts}/")) == ["logs/today", "report", "tables/n.parquet"]
