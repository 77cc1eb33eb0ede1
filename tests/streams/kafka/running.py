"""Runs a cluster of real Loggos processes for tests of the Kafka listener."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from loggos.host.processes import child_environment
from tests.reserved_ports import reserved_base
from tests.streams.kafka.raw import Raw

HOST = "127.0.0.1"
STOPPED_WITHIN_S = 60


@contextmanager
def cluster(folder: Path, nodes: int = 3, *words: str) -> Iterator[list[dict[str, Any]]]:
    """Run `loggos up` with the extra arguments in `words`, and yield the list of nodes from its JSON output."""
    port = reserved_base(nodes)
    options = ["--json", "--no-fleet", "--ephemeral", "--data", str(folder), "--nodes", str(nodes), "--base-port", str(port)]
    process = subprocess.Popen(
        [sys.executable, "-m", "loggos", "up", *options, *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=child_environment(),
        start_new_session=True,
    )
    assert process.stdout is not None
    try:
        line = process.stdout.readline()
        assert line, process.communicate(timeout=STOPPED_WITHIN_S)
        yield json.loads(line)["nodes"]
    finally:
        process.terminate()
        process.communicate(timeout=STOPPED_WITHIN_S)


def catch_up(servers: str) -> None:
    """Wait until every broker has applied all metadata changes that were committed before this call.

    A client may request metadata or configuration from any broker, and the response can be stale. OffsetFetch waits for a read
    barrier, so sending one to each broker brings them all up to date.
    """
    for server in servers.split(","):
        with Raw(server) as raw:
            raw.request("OffsetFetch", 3, {"group_id": "nobody", "topics": []})
