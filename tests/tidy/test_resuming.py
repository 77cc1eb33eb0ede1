"""A run with `--resume`, on a small suite whose tests do what the variable FATES says."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.changes import ROOT
from tests.resuming import FOLDER, source_id

pytestmark = pytest.mark.process

CONFTEST = """
from tests.resuming import resume

def pytest_configure(config):
    resume(config)
"""
SUITE = """
import os, signal, pytest

def test_first():
    pass

def test_second():
    fates = os.environ["FATES"].split()
    assert "{name}:fails" not in fates
    if "{name}:skips" in fates:
        pytest.skip("a program is missing")
    if "{name}:dies" in fates:
        os.kill(os.getpid(), signal.SIGKILL)
    if "{name}:edits" in fates:
        open("edited.txt", "w").close()
"""


@pytest.fixture
def suite(tmp_path):
    (tmp_path / ".gitignore").write_text(f"{FOLDER}/\n__pycache__/\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for name in "abc":
        (tmp_path / f"test_{name}.py").write_text(SUITE.format(name=name))
    subprocess.run(["git", "init", "-q"], cwd=tmp_path, check=True)
    subprocess.run(["git", "add", "."], cwd=tmp_path, check=True)
    return tmp_path


def run(suite, fates="", *arguments):
    """Return the exit code, the letters of the files that ran, and the output."""
    variables = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "FATES": fates}
    command = [sys.executable, "-m", "pytest", "-v", "-p", "no:cacheprovider", *arguments]
    done = subprocess.run(command, cwd=suite, env=variables, capture_output=True, text=True, check=False)
    return done.returncode, "".join(sorted(set(re.findall(r"test_(\w)\.py::test_first", done.stdout)))), done.stdout


def test_a_killed_run_continues_with_the_file_that_it_had_not_finished(suite):
    assert run(suite, "b:dies")[:2] == (-9, "ab")
    assert run(suite)[:2] == (0, "bc")
    code, files, output = run(suite)
    assert (code, files) == (0, "")
    assert "RESUMED: 3 files had passed" in output


def test_the_processes_of_a_parallel_run_leave_out_the_same_files_also_if_they_are_named(suite):
    parallel = ["-p", "xdist.plugin", "-n", "2", "--dist", "worksteal", "test_a.py", "test_b.py"]
    assert run(suite, "b:skips", *parallel)[:2] == (0, "ab")
    assert run(suite, "", *parallel)[:2] == (0, "b")
    assert run(suite)[:2] == (0, "c")


def test_a_file_that_passes_after_a_failure_is_flaky_until_the_source_changes(suite):
    assert run(suite, "b:fails")[:2] == (1, "abc")
    code, files, output = run(suite)
    assert (code, files) == (1, "b")
    assert "FLAKY: test_b.py" in output
    (suite / "fix.txt").touch()
    assert run(suite)[:2] == (0, "abc")


def test_a_part_of_a_file_does_not_count_for_the_whole(suite):
    assert run(suite, "", "-k", "first")[:2] == (0, "abc")
    assert run(suite)[:2] == (0, "abc")


def test_a_run_that_only_sets_tests_up_passes_no_file(suite):
    assert run(suite, "", "--setup-only")[0] == 0
    assert run(suite)[:2] == (0, "abc")


def test_the_files_of_another_job_do_not_count_for_this_one(suite):
    run(suite, "", "test_a.py")
    assert "RESUMED" not in run(suite, "", "test_b.py")[2]


def test_nothing_is_remembered_if_the_source_changes_during_a_run(suite):
    run(suite, "a:edits")
    (suite / "edited.txt").unlink()
    assert run(suite)[:2] == (0, "abc")


def test_the_source_is_its_content_and_git_does_not_notice_the_question(suite):
    before = source_id(suite)
    (suite / "added.txt").touch()
    assert source_id(suite) not in ("", before)
    assert "?? added.txt" in subprocess.check_output(["git", "status", "--short"], cwd=suite, text=True)
    (suite / "added.txt").unlink()
    assert source_id(suite) == before
    shutil.rmtree(suite / ".git")
    assert source_id(suite) == ""
