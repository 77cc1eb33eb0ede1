"""Curator follows the members that /zookeeper/config names: given one server of five, it outlives that one and another."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.interop import maven, zookeeper
from tests.interop.cluster import ProcessCluster
from tests.skip_ledger import has_java_compiler

pytestmark = [pytest.mark.process, pytest.mark.interop]

PROGRAM = Path(__file__).with_name("java") / "Follow.java"
PUBLISHING = {"publish_client_addresses": True}


def test_curator_knows_all_servers_by_one(tmp_path: Path) -> None:
    if not has_java_compiler():
        pytest.skip("no java compiler, so no program on zookeeper's API")
    classes = maven.class_path(maven.CURATOR)
    if classes is None:
        pytest.skip("no Curator from Maven")
    log = tmp_path / "curator.log"
    with ProcessCluster.running(tmp_path / "cluster", 5, PUBLISHING) as cluster, log.open("wb") as errors:
        reported = cluster.followers()[0]
        command = [*zookeeper.JAVA, "-cp", classes, str(PROGRAM), cluster[reported].address]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True) as curator:
            try:

                def wrote(line: str) -> bool:
                    assert curator.stdin is not None and curator.stdout is not None
                    curator.stdin.write(line + "\n")
                    curator.stdin.flush()
                    return curator.stdout.readline() == f"wrote {line}\n"

                assert curator.stdin is not None and curator.stdout is not None
                assert curator.stdout.readline().startswith("follows "), log.read_text()[-3_000:]
                assert wrote("one")
                cluster.kill(reported)
                assert wrote("two"), log.read_text()[-3_000:]
                cluster.kill(cluster.leader())
                assert wrote("three"), log.read_text()[-3_000:]
                curator.stdin.close()
                assert curator.wait(60) == 0
            finally:
                curator.kill()
        said = log.read_text()
        assert "Invalid config" not in said and "ConfigException" not in said, said[-3_000:]
