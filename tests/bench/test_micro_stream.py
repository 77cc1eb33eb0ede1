"""The in-memory benchmarks run. They depend on a node's internals, so a refactoring can break them."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.process
def test_it_counts_what_a_batch_costs() -> None:
    command = [sys.executable, "-m", "bench.micro.stream", "--connections", "6", "--batches", "60", "--rounds", "1"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=300)
    assert "6 connections, 1 records of 100 bytes: " in done.stdout, done.stderr


@pytest.mark.process
def test_it_counts_what_a_slot_costs() -> None:
    command = [sys.executable, "-m", "bench.micro.slot", "--clients", "3", "--writes", "30", "--rounds", "1"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=300)
    assert "3 clients: " in done.stdout or "after a leader change" in done.stderr, done.stderr
