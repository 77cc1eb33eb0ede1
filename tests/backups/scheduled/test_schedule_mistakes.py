"""A slip on the command line is refused before a cluster or a folder is touched."""

import subprocess
import sys

import pytest


@pytest.mark.process
@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("backup schedule stop", "No such command 'stop'"),
        ("backup schedule ./backups --every 6", "has no unit"),
        ("alert silence --for 4", "has no unit"),
    ],
)
def test_a_slip_is_refused(command, message, tmp_path):
    words = [sys.executable, "-m", "loggos", *command.split(), "--profile", "missing.profile"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert done.returncode == 2 and message in done.stderr, done.stderr
    assert not list(tmp_path.iterdir())


@pytest.mark.process
@pytest.mark.parametrize(("word", "warns"), [("verfy", True), ("./verfy", False), ("existing", False)])
def test_a_word_that_may_be_a_mistyped_command_is_named_as_the_folder(word, warns, tmp_path):
    (tmp_path / "existing").mkdir()
    words = [sys.executable, "-m", "loggos", "backup", word, "--profile", "missing.profile"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert (f"has no command {word}" in done.stderr) == warns, done.stderr
