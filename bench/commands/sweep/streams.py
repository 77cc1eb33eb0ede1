"""Topics, partitions, consumer groups, records and tables."""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import islice
from typing import Final

from bench.commands.sweep.case import Case, Expect, Site, Stock, Subject, command, for_all, item, items, page
from bench.commands.topics import kcat_command
from loggos.analytics.tables.pointers import Pointers
from loggos.client import kafka_admin
from loggos.protocols.kafka.client import KafkaFailure

_REPLICAS: Final = 3


def _prepare_kcat(site: Site) -> None:
    site.environment["KCAT"] = " ".join(kcat_command(site.nodes.nodes[0]["kafka"], site.nodes.profile, site.home))


def _add_topics(site: Site, numbers: range) -> None:
    _prepare_kcat(site)
    topics = [{"name": item(number), "num_partitions": 1, "replication_factor": _REPLICAS} for number in numbers]
    assert not any(each.error_code for each in site.kafka.any().ask("CreateTopics", {"topics": topics}).topics)


def _add_partitions(site: Site, numbers: range) -> None:
    kafka_admin.create(site.kafka, "wide", numbers.stop, _REPLICAS, {}, may_exist=True)
    if numbers.start:
        kafka_admin.alter(site.kafka, "wide", numbers.stop, {}, ())
    kafka_admin.reset(site.kafka, "reader", "wide", "earliest")


def _rows(line: str, key: str) -> Case:
    """Return the case of a command whose JSON has a row for each item under `key`."""
    return Case(line, lambda site, _: len(json.loads(site.shell(f"loggos {line} --json"))[key]), Expect.TOTAL)


def _add_groups(site: Site, numbers: range) -> None:
    kafka_admin.create(site.kafka, "shared", 1, _REPLICAS, {}, may_exist=True)
    for number in numbers:
        kafka_admin.commit_offsets(site.kafka, item(number), {("shared", 0): 0})


def _add_records(site: Site, numbers: range) -> None:
    site.start_other_cluster()
    kafka_admin.create(site.kafka, "orders", 1, _REPLICAS, {}, may_exist=True)
    site.cluster.topic("orders").send_all({"id": item(number), "amount": number} for number in numbers)


def _add_tables(site: Site, numbers: range) -> None:
    """Add tables that share their files, because a sink takes seconds to start."""
    if not numbers.start:
        kafka_admin.create(site.kafka, "model", 1, _REPLICAS, {})
        site.shell("""echo '{"id": 1}' | loggos topic send model; loggos table sink model --once""")
    pointers = Pointers(site.cluster)
    location = pointers.get("model").location
    for_all(lambda number: pointers.create(item(number).replace("-", "_"), location), numbers)


def _empty_topic(site: Site, _: int) -> None:
    with suppress(KafkaFailure):
        kafka_admin.drop(site.kafka, "sent")
    kafka_admin.create(site.kafka, "sent", 1, _REPLICAS, {})


def _send_all(site: Site, size: int) -> int:
    with site.connect() as cluster:
        return cluster.topic("sent").send_all({"id": name} for name in items(size))


SUBJECTS: Final = (
    Subject(
        "records",
        10_000,
        _add_records,
        (
            Case("Topic.send_all", _send_all, before=_empty_topic, result="loggos topic tail sent --from earliest --quiet 0"),
            Case("Topic.read", lambda site, size: [each.value for each in islice(site.cluster.topic("orders").read(), size)]),
            command("topic tail orders --from earliest --quiet 0"),
            command("sql 'SELECT count(DISTINCT id) FROM topics.orders'", Expect.TOTAL),
            Case(
                "topic mirror",
                "printf 'security.protocol=plaintext' > plain; loggos topic mirror orders --to $OTHER_KAFKA --to-config plain",
                before="on_other topic rm orders --yes || true",
                result="on_other topic tail orders --from earliest --quiet 0",
            ),
            Case(
                "table sink --once",
                "loggos table sink orders --once",
                Expect.TOTAL,
                before="loggos table rm orders --yes || true",
                result="loggos sql 'SELECT count(DISTINCT id) FROM tables.orders'",
            ),
            page("/topics/records?name=orders"),
        ),
    ),
    Subject("tables", 20, _add_tables, (command("table ls"), page("/tables"))),
    Subject("groups", 50, _add_groups, (command("group ls"), page("/groups"), page("/topics/groups?name=shared"))),
    Subject("topics", 30, _add_topics, (command("topic ls", stock=Stock("kcat", "kcat", "$KCAT -L")), page("/topics"))),
    Subject(
        "partitions",
        30,
        _add_partitions,
        (
            _rows("topic show wide", "partitions"),
            _rows("group show reader", "positions"),
            _rows("group reset reader --topic wide --to latest", "positions"),
            page("/topics/show?name=wide", Expect.TOTAL),
        ),
    ),
)
