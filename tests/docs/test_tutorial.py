"""The first tutorial runs as printed, and prints what it shows."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.kit import variables
from tests.docs.terminal import terminal
from tests.docs.test_examples import needs_curl, read
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]
PAGE = read("docs/tutorial.md")
WAIT_S = 600


def wheels():
    """Return a cached folder with the tutorial's requirements, so that the nodes need no package index."""
    folder = Path.home() / f".cache/loggos/wheels/tutorial-{sys.implementation.cache_tag}"
    if not folder.exists():
        names = re.search(r"# requirements.txt\n(.*?)```", PAGE, re.S)[1].split()
        partial = folder.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        subprocess.run([sys.executable, "-m", "pip", "download", "--quiet", "--dest", partial, *names], check=True)
        partial.rename(folder)
    return folder


def follow(language, text, shell):
    """Do what the page asks for with a block that is no command."""
    folder = shell.directory
    if named := re.match(r"# ([\w.]+)\n", text):
        (folder / named[1]).write_text(text)
    elif language == "toml":
        file = folder / "fleet.toml"
        file.write_text(file.read_text().replace("[service.web]\n", f"[service.web]\n{text}"))
    else:
        kept = (folder / "app.py").read_text().splitlines(keepends=True)[:-1]
        (folder / "app.py").write_text("".join(kept) + text)


@needs_curl
@pytest.mark.timeout(1200)
def test_the_tutorial(tmp_path):
    (tmp_path / "hello").mkdir()
    with variables(PIP_NO_INDEX="1", PIP_FIND_LINKS=str(wheels())), terminal(tmp_path / "hello") as shell:
        failed = []
        for language, text in re.findall(r"^```(\w+)\n(.*?)^```", PAGE, re.M | re.S):
            if language == "sh":
                script = text.replace("PID", str(shell.nodes[2]["pid"]))
                output, _, code = shell(f"exec 2>&1; set +e; (set -e\n{script}); echo $?", timeout_s=WAIT_S)[:-1].rpartition("\n")
                print(f"$ {script}{output}")
                failed += [] if code == "0" else [(text.splitlines()[-1], code)]
            elif language == "console":
                assert re.fullmatch(".*".join(re.escape(part.strip()) for part in text.split("…")), output.strip(), re.S)
            else:
                follow(language, text, shell)
        assert failed == [("loggos fleet apply", "1"), ("loggos status", "1")]

        def nodes_of_replicas():
            tasks = json.loads(shell("loggos fleet show hello.web --json"))["tasks"]
            return sorted(task["node"] for task in tasks if task["state"] == "ready")

        wait_for(lambda: nodes_of_replicas() in ([1, 1, 2], [1, 2, 2]), "the replacement", poll_s=2)
