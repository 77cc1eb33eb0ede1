"""`cluster.topic`, `loggos topic` and `loggos group` against an Apache Kafka that has just started."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import Any

import pytest
from typer.testing import Result

from loggos.base.errors import LoggosError
from tests.cli.kit import invoke
from tests.interop import kafka

topics = pytest.importorskip("loggos.client.streams.topic")
pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.slow]
LINES = b"caf\xe9\r\n\n\x00\xff\n"


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if why := kafka.missing():
        pytest.skip(why)
    with kafka.running(tmp_path_factory.mktemp("kafka"), {"group.initial.rebalance.delay.ms": "0"}) as address:
        yield address


def run(servers: str, command: str, lines: bytes = b"") -> Result:
    result = invoke([*command.split(), "--kafka", servers], input=lines, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def query(servers: str, command: str) -> Any:
    return json.loads(run(servers, f"{command} --json").stdout)


def test_commands_and_client(servers: str) -> None:
    run(servers, "topic create orders --partitions 1 --set retention.ms=86400000")
    run(servers, "topic alter orders --partitions 2 --set max.message.bytes=9000 --default retention.ms")
    run(servers, "topic send orders --key k --partitioner murmur2 --raw", LINES)
    shown = query(servers, "topic show orders")
    assert shown["settings"] == {"max.message.bytes": "9000"}
    assert sorted(one["end"] for one in shown["partitions"]) == [0, 3]
    assert "orders" in run(servers, "topic ls").stdout
    assert query(servers, "topic why orders/1")["why"] == ["broker 1 leads, in epoch 0; in-sync replicas: [1]"]

    run(servers, "group reset billing --topic orders --to earliest")  # the first request about a group finds no coordinator
    assert sorted(one["lag"] for one in query(servers, "group show billing")["positions"]) == [0, 3]
    assert run(servers, "topic tail orders --group billing --quiet 1").stdout_bytes == LINES
    assert [one["lag"] for one in query(servers, "group show billing")["positions"]] == [0, 0]
    assert [one["group"] for one in query(servers, "group ls")["groups"]] == ["billing"]

    with closing(topics.BrokerAccess(servers, str, {"group.protocol": "consumer", "client.id": "clerk"})) as brokers:
        orders = topics.Topic(brokers, "orders", bytes, "murmur2")
        assert orders.send_tombstone("k").offset == 3
        with closing(orders.read("audit", timeout=60)) as records:
            assert [record.value for record in islice(records, 4)] == [*LINES.split(b"\n")[:3], None]
            assert [one["client"] for one in query(servers, "group show audit")["members"]] == ["clerk"]
            assert "is client clerk" in run(servers, "topic why audit").stdout
            with pytest.raises(LoggosError, match="stop them first"):
                run(servers, "group reset audit --topic orders --to latest")

        run(servers, "topic rm orders --yes")
        run(servers, "topic create orders --partitions 2")
        assert orders.send(b"again", key="k").offset == 0


def test_sql(servers: str) -> None:
    from tests.analytics.sql.records import plain_read, write_history

    write_history(servers, "history")
    words = ["sql", "SELECT partition, offset, key, n FROM topics.history ORDER BY ALL", "--json", "--kafka", servers]
    rows = json.loads(invoke(words, catch_exceptions=False).stdout)
    assert [tuple(row.values()) for row in rows] == plain_read(servers, "history")
    assert run(servers, "sql --since 1h --format csv", b"SELECT count(*) AS n FROM topics.history").stdout == f"n\n{len(rows)}\n"
    assert "history" in run(servers, "sql", b"FROM system.partitions; FROM system.groups; FROM latest.history").stdout
    with pytest.raises(LoggosError, match=r"did you mean topics\.history"):
        run(servers, "sql", b"FROM topics.histor")
    with pytest.raises(LoggosError, match="name a Loggos cluster"):
        run(servers, "sql", b"FROM system.tasks")
