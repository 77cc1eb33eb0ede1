"""Without the released commits, the comparisons with them fail in CI, and are skipped visibly elsewhere."""

import subprocess
import sys

import pytest

from tests.chaos.releases import ROOT
from tests.cli.kit import DEADLINE_S, environment

pytestmark = pytest.mark.process

UPGRADE_TEST = """
from tests.chaos.releases import released

def test_upgrade(tmp_path):
    released(tmp_path, "a7fb2078")
"""


@pytest.fixture
def without_history(tmp_path):
    """Return a function that runs a module while git sees an empty repository, and returns its exit code and output."""
    subprocess.run(["git", "init", "--quiet", "--bare", tmp_path / "empty"], check=True)

    def run(*words, ci):
        variables = environment(GIT_DIR=str(tmp_path / "empty"), CI=ci, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
        command = [sys.executable, "-m", *map(str, words)]
        done = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=DEADLINE_S)
        return done.returncode, done.stdout + done.stderr

    return run


def test_the_api_check_fails_only_in_ci(without_history):
    code, output = without_history("tests.release.public_api", ci="true")
    assert code == 1 and "git fetch --unshallow" in output and "Traceback" not in output, output
    code, output = without_history("tests.release.public_api", ci="")
    assert code == 0 and output.startswith("SKIPPED"), output


def test_an_upgrade_test_fails_only_in_ci(without_history, tmp_path):
    (tmp_path / "test_upgrade.py").write_text(UPGRADE_TEST)
    (tmp_path / "pytest.ini").touch()
    words = ("pytest", "-rsf", "--tb=line", tmp_path / "test_upgrade.py")
    code, output = without_history(*words, ci="true")
    assert code == 1 and "1 failed" in output and "git fetch --unshallow" in output, output
    code, output = without_history(*words, ci="false")
    assert code == 0 and "1 skipped" in output and "not in this checkout's history" in output, output
