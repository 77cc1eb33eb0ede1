"""The programs of guides/jobs.md run as they stand."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from loggos.host.processes import child_environment
from tests.jobs.kit import counted, text

pytestmark = pytest.mark.process


def run(page):
    blocks = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[2] / "docs" / page).read_text("utf-8"), re.DOTALL)
    Path("page.py").write_text("\n".join(blocks))
    subprocess.run([sys.executable, "page.py"], env=child_environment(), check=True)


def test_jobs():
    run("guides/jobs.md")
    assert text("counts").splitlines() == counted() and set(text("halved").split()[1::2]) == {"0", "1"}
