"""One topic, path or table is restored into a running, secured cluster."""

from __future__ import annotations

import json
import random
import shutil
import time
from contextlib import closing
from types import SimpleNamespace

import pyarrow as pa
import pytest
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from loggos import connect
from loggos.analytics.tables.catalog import LoggosCatalog
from loggos.backups.messages import BackupError
from loggos.backups.partial_restore.files import restore_path
from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.partial_restore.tables import restore_table
from loggos.backups.partial_restore.topics import restore_topic
from loggos.backups.repository.repository import Repository, object_path
from loggos.client import kafka_admin
from loggos.client.admin_api import AdminError
from loggos.protocols.kafka.client import Kafka
from loggos.security.profile import node_profile
from loggos.security.secrets_directory import SecretsDirectory
from tests.cli.kit import error_line, loggos, loggos_json
from tests.security.secured import secured_cluster

pytestmark = pytest.mark.process
DEADLINE_S = 120
LARGE = random.Random(1).randbytes(9 << 20)
SCHEMA = '{"key":{"format":"text"}}'
TOPICS = {
    "orders": {"retention.ms": "999999999", "max.message.bytes": "900000"},
    "stamped": {"message.timestamp.type": "LogAppendTime", "cleanup.policy": "compact"},
    "old": {},
    "events": {},
}


def fill_topics(shop):
    """Return a producer whose transaction is open."""
    for name, settings in TOPICS.items():
        kafka_admin.create(shop.kafka, name, 3, 1, settings | {"loggos.schema": SCHEMA})
    now_ms = int(time.time() * 1000)
    plain = Producer(shop.settings | {"linger.ms": 60_000})
    for time_ms in (1000, now_ms):  # in one batch, which retention keeps
        plain.produce("old", b"v", partition=0, timestamp=time_ms)
    producer = Producer(shop.settings | {"transactional.id": "t", "compression.type": "zstd", "transaction.timeout.ms": 900_000})
    producer.init_transactions(DEADLINE_S)
    for number, end in enumerate([producer.commit_transaction, producer.abort_transaction, producer.commit_transaction, None]):
        plain.produce("orders", LARGE[: 100_000 * number], partition=0)
        plain.produce("stamped", b"v", b"%d" % number, 1, timestamp=5)
        plain.produce("events", json.dumps({"id": number}))
        assert not plain.flush(DEADLINE_S)
        producer.begin_transaction()
        for each in range(6):
            value = b"%d" % number if each else None
            producer.produce(
                "orders", value, b"k%d" % each, each % 2, timestamp=now_ms - each, headers=[("h", b"1"), ("h", None)]
            )
        assert not producer.flush(DEADLINE_S)
        if end:
            end(DEADLINE_S)
    trimmed = {"name": "orders", "partitions": [{"partition_index": 1, "offset": 1}]}  # within a batch
    shop.kafka.any().ask("DeleteRecords", {"topics": [trimmed], "timeout_ms": 60_000})
    return producer


def fill_files(fs):
    fs.pipe({"/data/large": LARGE, "/data/empty": b"", "/data/sub/ü *,%+": b"small"}, blocksize=5 << 20)
    with fs.open("/data/large", "ab") as file:
        file.write(b"more")
    fs.mkdir("/data/void")
    fs.chown("/data/large", "ann", "staff")
    fs.chmod("/data/large", 0o400)
    fs.chmod("/data/void", 0o1777)
    fs.api.set("MODIFYACLENTRIES", "/data/sub", aclspec="user:bob:r-x,default:user:bob:rwx")
    fs.api.set("SETXATTR", "/data/empty", **{"xattr.name": "user.a", "xattr.value": "0xfffe"})
    fs.api.set("SETQUOTA", "/data/sub", namespacequota=2)


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("partial")
    with (
        secured_cluster(folder / "data") as cluster,
        connect(profile=cluster.admin_path) as client,
        Kafka(cluster.nodes[0]["kafka"], DEADLINE_S, cluster.admin) as kafka,
    ):
        shop = SimpleNamespace(cluster=cluster, client=client, fs=client.fs, kafka=kafka, url=str(folder / "backups"))
        shop.settings = {**client._kafka_settings, "bootstrap.servers": cluster.nodes[0]["kafka"], "log_level": 0}
        shop.variables = {"LOGGOS_PROFILE": cluster.admin_path}
        shop.catalog = LoggosCatalog(cluster=client)
        producer = fill_topics(shop)
        fill_files(client.fs)
        loggos("table", "sink", "events", "--once", **shop.variables)
        table = shop.catalog.create_table("edited", pa.schema([("id", pa.int64())]))
        table.append(pa.table({"id": [1, 2]}))
        table.delete("id = 1")
        loggos("backup", shop.url, "--unencrypted", **shop.variables)
        producer.abort_transaction(DEADLINE_S)
        del producer
        yield shop


def reader(url, progress=lambda *_: None):
    repository = Repository(str(url))
    return BackupReader(repository, repository.manifest(), progress)


def restore(shop, kind, target, backup):
    if kind == "topic":
        return restore_topic(backup, shop.kafka, shop.cluster.api, "orders", target)
    if kind == "path":
        return restore_path(backup, shop.fs, "/data", f"/{target}")
    return restore_table(backup, shop.catalog.pointers, "edited", target)


def names(shop, kind):
    if kind == "topic":
        return {row["topic"] for row in kafka_admin.topics(shop.kafka)}
    return {path[1:] for path in shop.fs.ls("/")} if kind == "path" else set(shop.catalog.pointers.names())


def records(shop, topic, isolation="read_committed", partitions=3):
    own = {
        "group.id": "g",
        "enable.partition.eof": True,
        "enable.auto.commit": False,
        "fetch.wait.max.ms": 20,
        "check.crcs": True,
    }
    found = [[] for _ in range(partitions)]
    ended = set()
    with closing(Consumer(shop.settings | own | {"isolation.level": isolation})) as consumer:
        consumer.assign([TopicPartition(topic, number, -2) for number in range(partitions)])
        while len(ended) < partitions:
            each = consumer.poll(DEADLINE_S)
            if each.error() is None:
                found[each.partition()].append((each.key(), each.value(), each.headers(), each.timestamp()[1]))
            elif each.error().code() == KafkaError._PARTITION_EOF:
                ended.add(each.partition())
    return found


def described(fs, top):
    found = {}
    for path in fs.find(top, withdirs=True):
        status = {key: value for key, value in fs.api.status(path).items() if key != "fileId"}
        more = [fs.api.get(op, path, encoding="hex") for op in ("GETACLSTATUS", "GETXATTRS", "GETQUOTAUSAGE")]
        found[path.removeprefix(top)] = status, more, fs.isfile(path) and hash(fs.cat_file(path))
    return found


@pytest.mark.parametrize(("name", "count", "offsets"), [("orders", 15, "differ"), ("stamped", 4, "those of the original")])
def test_a_topic_keeps_its_committed_records_and_settings(shop, name, count, offsets):
    result = loggos_json("restore", shop.url, "--topic", name, "--as", f"{name}.2", **shop.variables)
    assert result["records"] == count and offsets in result["notes"][0]
    assert records(shop, f"{name}.2", "read_uncommitted") == records(shop, name)
    assert kafka_admin.topic(shop.kafka, f"{name}.2")["settings"] == TOPICS[name]
    assert kafka_admin.topic_schema(shop.kafka, f"{name}.2") == SCHEMA


def test_retention_does_not_delete_what_was_just_restored(shop):
    restored = restore_topic(reader(shop.url), shop.kafka, shop.cluster.api, "old", "old.2")
    assert "retention.ms is -1" in restored.notes[1]
    assert kafka_admin.topic(shop.kafka, "old.2")["settings"] == {"retention.ms": "-1"}


def test_a_directory_keeps_its_contents_and_attributes(shop):
    shop.fs.mkdir("/shared")
    shop.fs.api.set("MODIFYACLENTRIES", "/shared", aclspec="default:user:eve:rwx")
    assert b"files: 3" in loggos("restore", shop.url, "--path", "/data/", "--as", "/shared/copy", **shop.variables).stdout
    assert described(shop.fs, "/shared/copy") == described(shop.fs, "/data")
    assert shop.fs.ls("/shared") == ["/shared/copy"]


def test_a_table_is_independent_of_the_original(shop):
    loggos("restore", shop.url, "--table", "events", "--as", "events2", **shop.variables)
    restore(shop, "table", "edited2", reader(shop.url))
    for name in ("events", "edited"):
        shop.catalog.purge_table(name)
    shop.client.topic("events").send({"id": 4})
    loggos("table", "sink", "events", "--table", "events2", "--once", **shop.variables)
    assert shop.client.sql("select id from tables.events2 order by id")["id"].to_pylist() == [0, 1, 2, 3, 4]
    table = shop.catalog.load_table("edited2")
    assert table.scan().to_arrow()["id"].to_pylist() == [2]
    assert table.scan(snapshot_id=table.snapshots()[0].snapshot_id).to_arrow()["id"].to_pylist() == [1, 2]


@pytest.mark.parametrize("kind", ["topic", "path", "table"])
def test_a_second_run_replaces_one_that_has_stalled(shop, kind):
    before = names(shop, kind)
    results = []

    def stall(*_):
        if not results:
            assert "again" not in names(shop, kind)
            results.append(restore(shop, kind, "again", reader(shop.url)))
            assert kind == "path" or names(shop, kind) == before | {"again"}

    with pytest.raises((BackupError, OSError)):
        restore(shop, kind, "again", reader(shop.url, stall))
    assert results and names(shop, kind) == before | {"again"}
    with pytest.raises(BackupError, match="already exists"):
        restore(shop, kind, "again", reader(shop.url))


def test_a_topic_that_appears_meanwhile_is_not_replaced(shop):
    backup = reader(shop.url, lambda *_: kafka_admin.create(shop.kafka, "taken", 3, 1, {}, may_exist=True))
    with pytest.raises(AdminError, match="created during the restore"):
        restore(shop, "topic", "taken", backup)
    (taken,) = shop.kafka.any().ask("Metadata", {"topics": [{"name": "taken"}]}).topics
    with pytest.raises(AdminError, match="cannot be renamed"):
        shop.cluster.api.call("restore/publish-topic", topic=bytes(taken.topic_id), name="other")


def test_only_the_needed_pieces_are_read_and_damage_leaves_nothing(shop, tmp_path):
    copy = shutil.copytree(shop.url, tmp_path / "copy")
    for piece in reader(copy).manifest.pieces():
        if piece.size > 500_000:
            (copy / object_path(piece.sha256)).write_bytes(bytes(piece.size))
    restore_path(reader(copy), shop.fs, "/data/sub/ü *,%+", "/one/file")
    assert shop.fs.cat_file("/one/file") == b"small"
    for kind in ("topic", "path"):
        before = names(shop, kind)
        with pytest.raises(BackupError):
            restore(shop, kind, "damaged", reader(copy))
        assert names(shop, kind) == before


def test_an_encrypted_backup_needs_its_passphrase(shop, tmp_path):
    loggos("backup", str(tmp_path), LOGGOS_BACKUP_PASSPHRASE="the right passphrase", **shop.variables)
    words = ["restore", str(tmp_path), "--path", "/data/large", "--as", "/decrypted"]
    assert "passphrase" in error_line(*words, code=1, LOGGOS_BACKUP_PASSPHRASE="a wrong passphrase", **shop.variables)
    loggos(*words, LOGGOS_BACKUP_PASSPHRASE="the right passphrase", **shop.variables)
    assert shop.fs.cat_file("/decrypted") == LARGE + b"more"


def test_a_consumer_that_saw_the_staging_topic_matches_its_final_name(shop):
    own = {"group.id": "pattern", "group.protocol": "consumer", "auto.offset.reset": "earliest"}
    with closing(Consumer(shop.settings | own)) as consumer:

        def subscribe(*_):
            if not consumer.assignment():
                consumer.subscribe(["^(stamped|matched)"])
                assert consumer.poll(DEADLINE_S).topic() == "stamped"

        restore(shop, "topic", "matched", reader(shop.url, subscribe))
        while consumer.poll(DEADLINE_S).topic() != "matched":
            pass


def test_the_credentials_of_a_node_suffice(shop):
    node = shop.cluster.nodes[0]
    profile = node_profile(SecretsDirectory(shop.cluster.data / "secrets" / "node1"), [node["zookeeper"]], ())
    with connect(profile=profile) as client, Kafka(node["kafka"], DEADLINE_S, profile) as kafka:
        assert restore_table(reader(shop.url), LoggosCatalog(cluster=client).pointers, "edited", "by_node").files == 2
        assert restore_topic(reader(shop.url), kafka, shop.cluster.api, "stamped", "by_node").partitions[1].records == 4


@pytest.mark.parametrize(
    ("words", "code", "message"),
    [
        ("--topic orders", 2, "--as"),
        ("--topic orders --as b --data d", 2, "running cluster"),
        ("--topic none --as b", 1, "has no topic none"),
        ("--path /data --as b", 2, "absolute path"),
    ],
)
def test_mistakes_are_explained(shop, words, code, message):
    assert message in error_line("restore", shop.url, *words.split(), code=code, **shop.variables)
