"""The checkout's benchmark scripts accept small sizes, and reject those that leave nothing to measure."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from bench.first_run import ACTIVATE, INSTALL, RESPONSE, UP, first_commands
from bench.micro import scheduler


@pytest.mark.parametrize("tasks", [1, 100, 250, 10_000])
def test_the_schedulers_jobs_have_the_requested_number_of_tasks(tasks):
    assert sum(job.count for job in scheduler.jobs(tasks)) == tasks


def test_the_first_run_follows_the_first_screen_of_the_readme():
    readme = (Path(__file__).parents[2] / "README.md").read_text("utf-8")
    commands = first_commands(readme)
    assert (commands[INSTALL], commands[UP]) == ("pip install .", "loggos up")
    assert first_commands(readme.replace("python3.14 -m", "python3 -m")) == commands
    assert f"{ACTIVATE}\n" in readme and f"# prints: {RESPONSE}" in readme


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "code", "text"),
    [
        ("bench.micro.scheduler --tasks 1 --nodes 1 --rounds 1", 0, "1 nodes, 1 tasks"),
        ("bench.micro.scheduler --tasks 0", 2, "must be at least 1"),
        ("bench.balance_http --seconds 2 --warm-up 3", 2, "--warm-up must be shorter than --seconds"),
        ("bench.balance_http --seeds 0", 2, "--seeds must be"),
        ("bench.balance_http --seconds 0.2 --seeds 1 --only p2c --lag-max 600", 0, "| P2C"),
    ],
)
def test_small_sizes_give_a_result_or_a_usage_error(command, code, text):
    root = Path(__file__).parents[2]
    done = subprocess.run([sys.executable, "-m", *command.split()], cwd=root, capture_output=True, text=True)
    assert done.returncode == code and text in done.stdout + done.stderr, done.stderr


@pytest.mark.slow
def test_the_memory_of_a_table_leaves_out_the_benchmarks_own_commands():
    command = [sys.executable, "-m", "bench.micro.table", "--rows", "20000"]
    output = subprocess.check_output(command, cwd=Path(__file__).parents[2], text=True)
    row_bytes = re.search(r"memory +(\S+) bytes per row", output)[1]
    assert float(row_bytes) < 500 if sys.platform == "linux" else row_bytes == "nan"
