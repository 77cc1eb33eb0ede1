"""`loggos topic` and `loggos group`, on a real cluster."""

from __future__ import annotations

import base64
import io
import json
import os
import zlib
from collections.abc import Iterator
from itertools import chain
from typing import Any

import pytest

from loggos.base.errors import LoggosError
from loggos.cli.input_lines import InputLines
from loggos.client.resolver.listeners import ask
from loggos.node.config import parse_address
from loggos.testing import Cluster, start_cluster
from tests.cli.kit import invoke
from tests.client.providers import free_port
from tests.server.admin.test_node_status import answering, conf

confluent_kafka = pytest.importorskip("confluent_kafka")
pytestmark = [pytest.mark.quick, pytest.mark.process, pytest.mark.interop]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with start_cluster(kafka=True) as cluster:
        yield cluster


def run(cluster: Cluster, *words: str) -> str:
    """What it prints. LoggosError: what it refuses."""
    result = invoke([*words, "--cluster", cluster.hosts], catch_exceptions=True)
    if isinstance(result.exception, LoggosError):
        raise result.exception
    assert result.exit_code == 0, result.output
    return result.output


def json_of(cluster: Cluster, *words: str) -> Any:
    return json.loads(run(cluster, *words, "--json"))


def test_a_topic_is_made_seen_and_removed(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "orders", "--partitions", "3")
    (row,) = [row for row in json_of(cluster, "topic", "ls")["topics"] if row["topic"] == "orders"]
    assert row == {"topic": "orders", "partitions": 3, "copies": 1, "without_leader": 0, "behind": 0}
    with pytest.raises(LoggosError, match="cannot create topic orders: topic orders already exists"):
        run(cluster, "topic", "create", "orders")
    with pytest.raises(LoggosError, match="write NAME=VALUE"):
        run(cluster, "topic", "create", "other", "--set", "retention.ms")
    run(cluster, "topic", "rm", "orders", "--yes")
    assert "orders" not in run(cluster, "topic", "ls")


def test_a_setting_without_effect_is_marked(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "marked", "--set", "preallocate=true", "--set", "retention.ms=5000")
    shown = run(cluster, "topic", "show", "marked").splitlines()
    assert shown[-2:] == ["preallocate=true    # No effect: files grow as they are written.", "retention.ms=5000"]


def test_a_group_is_seen_and_put_elsewhere(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "payments", "--partitions", "1")
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.kafka, "log_level": 2})
    for number in range(10):
        producer.produce("payments", b"%d" % number)
    assert producer.flush(30) == 0
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": cluster.kafka, "group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    )
    consumer.subscribe(["payments"])
    read = [message for _ in range(6) for message in consumer.consume(1, 30)]
    consumer.commit(message=read[-1], asynchronous=False)
    (position,) = json_of(cluster, "group", "show", "billing")["positions"]
    assert position == {"topic": "payments", "partition": 0, "offset": 6, "end": 10, "lag": 4}
    with pytest.raises(LoggosError, match="stop them first"):
        run(cluster, "group", "reset", "billing", "--topic", "payments", "--to", "earliest")
    consumer.close()
    for to, offset in (("earliest", 0), ("latest", 10), ("7", 7), ("99", 10)):
        assert (
            json_of(cluster, "group", "reset", "billing", "--topic", "payments", "--to", to)["positions"][0]["offset"] == offset
        )
    assert "billing" in run(cluster, "group", "ls")
    with pytest.raises(LoggosError, match="use earliest, latest"):
        run(cluster, "group", "reset", "billing", "--topic", "payments", "--to", "yesterday")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_members_are_shown(cluster: Cluster, protocol: str) -> None:
    run(cluster, "topic", "create", protocol, "--partitions", "1")
    settings = {"group.id": protocol, "group.protocol": protocol, "client.id": "clerk"}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.kafka, **settings})
    consumer.subscribe([protocol])
    while not consumer.assignment():
        consumer.poll(0.1)
    members = json_of(cluster, "group", "show", protocol)["members"]
    consumer.close()
    assert [member["client"] for member in members] == ["clerk"]


def test_a_partition_and_a_group_say_why(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "reasons", "--partitions", "1")
    assert json_of(cluster, "topic", "why", "reasons/0")["why"] == ["node 1 leads, in epoch 1; in-sync replicas: [1]"]
    consumer = confluent_kafka.Consumer({"bootstrap.servers": cluster.kafka, "group.id": "curious", "log_level": 2})
    consumer.subscribe(["reasons"])
    while not consumer.assignment():
        consumer.poll(0.1)
    consumer.close()
    assert "generation 1: " in run(cluster, "topic", "why", "curious")
    with pytest.raises(LoggosError, match="partition reasons/7 does not exist"):
        run(cluster, "topic", "why", "reasons/7")


def test_lines_are_sent_and_printed(cluster: Cluster) -> None:
    sent = invoke(["topic", "send", "words", "--cluster", cluster.hosts, "--key", "k"], input="one\ntwo\n")
    assert sent.exit_code == 0, sent.output
    assert run(cluster, "topic", "tail", "words", "--from", "earliest", "--quiet", "1") == "one\ntwo\n"
    first = json.loads(run(cluster, "topic", "tail", "words", "--from", "earliest", "--quiet", "1", "--json").splitlines()[0])
    assert (first["key"], first["offset"], first["value"]) == ("k", 0, "one")


def send(cluster: Cluster, name: str, lines: bytes, *words: str) -> None:
    command = ["topic", "send", name, "--cluster", cluster.hosts, *words]
    assert invoke(command, input=lines, catch_exceptions=False).exit_code == 0


def test_send_and_tail_keep_every_byte(cluster: Cluster) -> None:
    lines = b"caf\xe9\r\n\n\x00\xff\xfe\n \ta\rb\x0b\x85 \n"
    send(cluster, "binary", lines, "--key", os.fsdecode(b"\xff"), "--raw")
    tail = ["topic", "tail", "binary", "--from", "earliest", "--quiet", "0"]
    assert invoke([*tail, "--cluster", cluster.hosts]).stdout_bytes == lines
    first, second, *_ = map(json.loads, run(cluster, *tail, "--json").splitlines())
    assert [base64.b64decode(first[field]) for field in ("key_base64", "value_base64")] == [b"\xff", b"caf\xe9\r"]
    assert "value_base64" not in second


def test_send_takes_text_by_its_byte_order_mark_and_nothing_of_a_file_that_is_not_text(cluster: Cluster) -> None:
    for encoding, fault in (("cp1250", "line 2 has the byte 0xA3"), ("utf-16-le", "line 1 has a zero byte")):
        with pytest.raises(LoggosError, match=rf"{fault}.*--raw.*lines acknowledged: 0"):
            send(cluster, "cities", "Rome\nŁódź\n".encode(encoding))
    for encoding in ("utf-8-sig", "utf-16"):
        send(cluster, "cities", "Rome\nŁódź\n".encode(encoding))
    assert run(cluster, "topic", "tail", "cities", "--from", "earliest", "--quiet", "0") == "Rome\nŁódź\n" * 2


def test_send_takes_what_the_topic_allows_and_names_the_line_that_failed(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "large", "--set", "max.message.bytes=2000000")
    lines = [b"small", b"x" * 1_500_000, b"x" * 2_000_001, b"later"]
    with pytest.raises(LoggosError, match=r"line 3: .* too large for the topic.*lines acknowledged: 2"):
        send(cluster, "large", b"\n".join(lines))
    assert json_of(cluster, "topic", "show", "large")["partitions"][0]["end"] == 2


class EndlessLine(io.RawIOBase):
    """A pipe with two short lines, and a third that never ends."""

    read_bytes = 0

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = b"x" * len(buffer) if self.read_bytes else b"one\ntwo\n"
        buffer[: len(data)] = data
        self.read_bytes += len(data)
        return len(data)


@pytest.mark.parametrize("is_raw", [False, True])
def test_reading_stops_at_a_line_that_no_broker_accepts(is_raw: bool) -> None:
    pipe = EndlessLine()
    lines = InputLines(io.BufferedReader(pipe, 1 << 16), is_raw=is_raw)
    assert list(chain.from_iterable(lines)) == [b"one", b"two"]
    assert "line 3 is too large" in str(lines.failure) and pipe.read_bytes < 101 << 20


class Pipe(io.RawIOBase):
    """A pipe through which the `chunks` arrive one at a time."""

    def __init__(self, *chunks: bytes) -> None:
        self.chunks = list(chunks)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        data = self.chunks.pop(0) if self.chunks else b""
        buffer[: len(data)] = data
        return len(data)


@pytest.mark.parametrize("fault", [b"\xff", b"\0"])
def test_a_pipe_yields_each_line_on_arrival_and_all_before_a_fault(fault: bytes) -> None:
    pipe = Pipe(b"\xef", b"\xbb\xbfone\n", b"two\nthr", b"ee\nfour\nfi" + fault + b"ve\nsix\n")
    lines = InputLines(io.BufferedReader(pipe))
    arrivals = [(line, len(pipe.chunks)) for batch in lines for line in batch]
    assert arrivals == [(b"one", 2), (b"two", 1), (b"three", 0), (b"four", 0)]
    assert "line 5 has" in str(lines.failure)


def test_carriage_returns_do_not_shift_the_line_that_an_error_names() -> None:
    lines = InputLines(io.BufferedReader(Pipe(b"one\r\n", b"two\r", b"\nthree\r\xff")))
    assert list(chain.from_iterable(lines)) == [b"one\r", b"two\r"]
    assert "line 3 has" in str(lines.failure)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_lines_that_span_blocks_arrive_whole(encoding: str) -> None:
    texts = ["é" * 70_001, "", "x" * 65_535, "y" * 65_536, "東" * 50_000]
    lines = InputLines(io.BytesIO("\n".join(texts).encode(encoding)))
    assert list(chain.from_iterable(lines)) == [text.encode() for text in texts]


def test_send_uses_the_chosen_partitioner(cluster: Cluster) -> None:
    run(cluster, "topic", "create", "keyed", "--partitions", "7")
    send(cluster, "keyed", b"1\n", "--key", "foobar")
    send(cluster, "keyed", b"2\n3\n", "--key", "foobar", "--partitioner", "murmur2")
    ends = {one["partition"]: one["end"] for one in json_of(cluster, "topic", "show", "keyed")["partitions"] if one["end"]}
    murmur2 = pytest.importorskip("kafka.partitioner.default").murmur2
    assert ends == {zlib.crc32(b"foobar") % 7: 1, (murmur2(b"foobar") & 0x7FFF_FFFF) % 7: 2}


def test_the_broker_is_found_although_the_console_is_unreachable(cluster: Cluster) -> None:
    own = ask(*parse_address(cluster.hosts), None, b"conf", 60.0, 60.0)
    with answering() as console, answering(conf=own + conf(console)) as port:
        result = invoke(["topic", "ls", "--json", "--cluster", f"127.0.0.1:{port}"], catch_exceptions=False)
    assert json.loads(result.output) == json_of(cluster, "topic", "ls")


def test_what_is_not_there_is_said(cluster: Cluster) -> None:
    with pytest.raises(LoggosError, match="group nobody does not exist"):
        run(cluster, "group", "show", "nobody")
    with pytest.raises(LoggosError, match="topic nothing does not exist"):
        run(cluster, "topic", "show", "nothing")


def test_why_says_so_when_no_node_answers() -> None:
    with pytest.raises(LoggosError, match="cannot connect to"):
        invoke(["topic", "why", "orders/0", "--cluster", f"127.0.0.1:{free_port()}"], catch_exceptions=False)
