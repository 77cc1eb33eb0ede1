"""franz-go, sarama and kafka-go produce, consume in a group and commit; the first two also use transactions."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.skip_ledger import has_go_kafka_clients
from tests.streams.clients.test_tools import said
from tests.streams.kafka.raw import Raw
from tests.streams.kafka.running import catch_up

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> str:
    if not has_go_kafka_clients():
        pytest.skip("no go, or its Kafka clients cannot be fetched")
    built = str(tmp_path_factory.mktemp("go") / "clients")
    source = Path(__file__).parent / "languages" / "go"
    subprocess.run(
        ["go", "build", "-buildvcs=false", "-o", built], cwd=source, env={**os.environ, "CGO_ENABLED": "0"}, check=True
    )
    return built


@pytest.mark.parametrize("library", ["franz-go", "sarama", "kafka-go"])
def test_a_group_reads_and_commits_what_was_written(program: str, servers: str, library: str) -> None:
    with Raw(servers.split(",")[0]) as raw:
        topic = {"name": library, "num_partitions": 3, "replication_factor": -1}
        assert raw.request("CreateTopics", 7, {"topics": [topic], "timeout_ms": 60_000}).topics[0].error_code == 0
        catch_up(servers)
        assert said(program, library, servers, library) == ["map[kept:50]"]
        (committed,) = raw.request("OffsetFetch", 7, {"group_id": library, "topics": None}).topics
    assert sum(each.committed_offset for each in committed.partitions) >= 50
