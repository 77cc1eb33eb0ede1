"""Faust and the clients of requirements.txt, which send request versions that Apache Kafka 4 has removed."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest

from loggos.testing import start_cluster

PYTHON = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "loggos/tools/kafka-clients/bin/python")
TIMEOUT_S = 180
pytestmark = [
    pytest.mark.process,
    pytest.mark.interop,
    pytest.mark.skipif(not PYTHON.exists(), reason="the older Kafka clients are not installed: see tests/README.md"),
]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    def run_program(name, *words):
        command = [PYTHON, Path(__file__).with_name(name), cluster.kafka, *words]
        return subprocess.check_output(command, cwd=tmp_path_factory.mktemp("client"), timeout=TIMEOUT_S)

    with start_cluster(1, kafka=True) as cluster:
        yield run_program


@pytest.mark.parametrize("guarantee", ["at_least_once", "exactly_once"])
def test_faust_recovers_its_table_after_a_restart(run, guarantee):
    def count(*words):
        return json.loads(run("faust_app.py", guarantee, guarantee, *words))

    assert count("a", "d", "a") == {"recovered": {}, "counts": {"a": 2, "d": 1}}
    assert count("a", "c") == {"recovered": {"a": 2, "d": 1}, "counts": {"a": 3, "c": 1, "d": 1}}


@pytest.mark.parametrize("version", ["auto", "0.11", "1.0", "2.0"])
def test_clients_work_with_an_api_version(run, version):
    run("pinned_clients.py", version)
