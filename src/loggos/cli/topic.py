"""`loggos topic` and `loggos group`: topics and consumer groups, of Loggos or of any Kafka. Thin: client/kafka_admin.py does it."""

from __future__ import annotations

import base64
import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Annotated, Any

import typer

from loggos.base.errors import ConfigError
from loggos.base.limits import STATUS_TIMEOUT_MS

if TYPE_CHECKING:
    from loggos.client.streams.records import Record
    from loggos.client.streams.topic import Topic
    from loggos.protocols.kafka.client import Kafka

topic_app = typer.Typer(help="Topics: of Loggos, or with --kafka of any Kafka.", no_args_is_help=True)
group_app = typer.Typer(help="Consumer groups: who is in them, and how far they are.", no_args_is_help=True)
Cluster = Annotated[str, typer.Option("--cluster", envvar="LOGGOS_CLUSTER", help="HOST:PORT[,…] of any node of Loggos")]
Servers = Annotated[str, typer.Option("--kafka", envvar="LOGGOS_KAFKA", help="HOST:PORT[,…] of brokers, of Loggos or not")]
Json = Annotated[bool, typer.Option("--json", help="JSON for programs")]
Settings = Annotated[list[str] | None, typer.Option("--set", metavar="NAME=VALUE", help="A setting, as retention.ms=86400000")]
DEFAULT_CLUSTER = "127.0.0.1:2181"


def _bootstrap_servers(cluster: str, servers: str) -> str:
    """As Kafka's clients take them. ConfigError: the cluster has none."""
    from loggos.cli.status import console_status, node_configuration, with_port

    if not servers:
        parts: list[dict[str, Any]] = []
        for address in cluster.split(","):
            parts = parts or console_status(with_port(address.strip()), STATUS_TIMEOUT_MS / 1000).get("parts", [])
        servers = ",".join(part["addresses"]["kafka"] for part in parts if "kafka" in part["addresses"])
    if not servers:  # the consoles may be unreachable from here; each node also reports its own broker on its client port
        nodes = [node_configuration(with_port(address.strip()), STATUS_TIMEOUT_MS / 1000) for address in cluster.split(",")]
        servers = ",".join(node["kafka"] for node in nodes if "kafka" in node)
    if not servers:
        what = f"no node of Loggos at {cluster} tells of a Kafka"
        raise ConfigError(f"{what}: name one with --cluster, or a broker with --kafka HOST:PORT")
    return servers


@contextmanager
def _kafka(cluster: str, servers: str) -> Iterator[Kafka]:
    from loggos.protocols.kafka.client import Kafka

    with Kafka(_bootstrap_servers(cluster, servers)) as kafka:
        yield kafka


@contextmanager
def _topic(name: str, cluster: str, servers: str, partitioner: str | None = None) -> Iterator[Topic[bytes]]:
    """To send to, and to read from."""
    from loggos.client.streams.topic import BrokerAccess, Topic

    brokers = BrokerAccess(_bootstrap_servers(cluster, servers), lambda: "", {})
    try:
        yield Topic(brokers, name, bytes, partitioner)
    finally:
        brokers.close()


def _parse_settings(given: list[str] | None) -> dict[str, str]:
    found = {}
    for one in given or ():
        name, equals, value = one.partition("=")
        if not equals or not name:
            raise ConfigError(f"--set {one!r} is no setting: write NAME=VALUE, as retention.ms=86400000")
        found[name] = value
    return found


def _show(title: str, rows: list[dict[str, Any]]) -> None:
    from loggos.cli.tables import show

    heads = list(rows[0]) if rows else []
    texts = [[_text(row[head]) for head in heads] for row in rows]
    show(title, [head.replace("_", " ") for head in heads], texts)


def _count(rows: list[dict[str, Any]], what: str) -> str:
    return f"{len(rows)} {what}{'s' * (len(rows) != 1)}"


def _text(value: Any) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    return "?" if value is None else str(value)


# --- topics --------------------------------------------------------------------------------------------------------------


@topic_app.command("ls")
def list_topics(cluster: Cluster = DEFAULT_CLUSTER, kafka: Servers = "", as_json: Json = False) -> None:
    """All topics, and what is wrong with them."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        rows = kafka_admin.topics(found)
    if as_json:
        print(json.dumps({"topics": rows}))
    else:
        _show(_count(rows, "topic") if rows else "there is no topic yet: loggos topic create NAME", rows)


@topic_app.command("show")
def show_topic(name: str, cluster: Cluster = DEFAULT_CLUSTER, kafka: Servers = "", as_json: Json = False) -> None:
    """One topic: who leads, who is in sync, which offsets there are, and its own settings."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        topic = kafka_admin.topic(found, name)
    if as_json:
        print(json.dumps(topic))
        return
    _show(name, topic["partitions"])
    for setting, value in topic["settings"].items():
        idle = topic["without_effect"].get(setting)
        print(f"{setting}={value}" + (f"    # {idle}" if idle else ""))


@topic_app.command("create")
def create_topic(
    name: str,
    partitions: Annotated[int, typer.Option(help="As many as the brokers' configuration says, unless told")] = 0,
    copies: Annotated[int, typer.Option(help="Replicas of each partition; the same")] = 0,
    settings: Settings = None,
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
) -> None:
    """Make a topic."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        kafka_admin.create(found, name, partitions, copies, _parse_settings(settings))


@topic_app.command("alter")
def alter_topic(
    name: str,
    partitions: Annotated[int, typer.Option(help="More than there are; they never become fewer")] = 0,
    settings: Settings = None,
    default: Annotated[list[str] | None, typer.Option(metavar="NAME", help="This setting is the brokers' again")] = None,
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
) -> None:
    """Give a topic more partitions, or other settings."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        kafka_admin.alter(found, name, partitions, _parse_settings(settings), default or ())


@topic_app.command("rm")
def remove_topic(
    name: str,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask")] = False,
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
) -> None:
    """Remove a topic with all its records."""
    from loggos.client import kafka_admin

    if not yes:
        typer.confirm(f"Remove topic {name} with all its records?", abort=True)
    with _kafka(cluster, kafka) as found:
        kafka_admin.drop(found, name)


@topic_app.command("send")
def send(
    name: str,
    key: Annotated[str | None, typer.Option(help="Of all of them: so they keep their order")] = None,
    partitioner: Annotated[
        str, typer.Option(help="How the key selects a partition: crc32 (as librdkafka) or murmur2 (as Java and kafka-python)")
    ] = "crc32",
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
) -> None:
    """Send each line of the standard input as a record."""
    from loggos.client.streams.records import TopicError

    raw_key = None if key is None else os.fsencode(key)
    with _topic(name, cluster, kafka, partitioner) as topic:
        lines = (line.rstrip(b"\n") for line in sys.stdin.buffer)
        try:
            count = topic.send_all(lines, key=None if raw_key is None else lambda line: raw_key)
        except TopicError as error:
            if error.index is None:
                raise
            raise TopicError(f"line {error.index + 1}: {error} (lines acknowledged: {error.acknowledged:,})") from None
    print(f"{count:,} records are acknowledged", file=sys.stderr)


@topic_app.command("tail")
def tail(
    name: str,
    start: Annotated[str, typer.Option("--from", help="earliest, or latest: only what comes from now on")] = "latest",
    group: Annotated[str | None, typer.Option(help="Read as one of this group, which remembers how far it is")] = None,
    quiet: Annotated[float | None, typer.Option(metavar="SECONDS", help="End when nothing has come for so long")] = None,
    as_json: Json = False,
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
) -> None:
    """Print records as they come, until Ctrl-C."""
    with _topic(name, cluster, kafka) as topic:
        for record in topic.read(group, start=start, timeout=quiet):
            if as_json:
                print(json.dumps(_record_fields(record)), flush=True)
            elif sys.stdout.isatty():
                print((record.value or b"").decode("utf-8", "replace"), flush=True)
            else:
                sys.stdout.buffer.write((record.value or b"") + b"\n")
                sys.stdout.buffer.flush()


def _record_fields(record: Record[bytes]) -> dict[str, Any]:
    """Return a record for JSON. A key or value that is not UTF-8 is also given exactly, as `key_base64` or `value_base64`."""
    fields: dict[str, Any] = {"partition": record.partition, "offset": record.offset, "at": record.at.isoformat()}
    for name, data in (("key", record.raw_key), ("value", record.value)):
        fields[name] = None if data is None else data.decode("utf-8", "replace")
        if data is not None and fields[name].encode() != data:
            fields[f"{name}_base64"] = base64.b64encode(data).decode()
    return fields


@topic_app.command("mirror")
def mirror(
    topics: Annotated[list[str] | None, typer.Argument(help="All but internal ones, unless told")] = None,
    source: Annotated[str, typer.Option("--from", metavar="HOST:PORT[,…]", help="Where to copy from; else this cluster")] = "",
    target: Annotated[str, typer.Option("--to", metavar="HOST:PORT[,…]", help="Where to copy to; else this cluster")] = "",
    copies: Annotated[int, typer.Option(help="Replicas there; as its configuration says, unless told")] = 0,
    cluster: Cluster = DEFAULT_CLUSTER,
    accept_differences: Annotated[
        bool, typer.Option("--accept-differences", help="Warn and continue if the copy differs from its source")
    ] = False,
) -> None:
    """Copy topics, their settings and the positions of groups to or from another Kafka, up to now. Again: what came since."""
    from loggos.client.mirror import Mirror

    if bool(source) == bool(target):
        raise ConfigError("a mirror has two ends, and one of them is this cluster: name the other with --from or --to")
    ends = source or _bootstrap_servers(cluster, ""), target or _bootstrap_servers(cluster, "")
    job = Mirror(*ends, topics or (), lambda line: print(line, file=sys.stderr), accept_differences=accept_differences)
    done = job.run(copies)
    print(f"{done.records:,} records of {done.topics} topics are copied, {done.groups} groups are in their places")


@topic_app.command("why")
def why(
    what: Annotated[str, typer.Argument(metavar="GROUP|TOPIC/PARTITION")],
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Annotated[str, typer.Option(help="HOST:PORT[,…] of any Kafka's brokers; these report the state, but no reasons")] = "",
    as_json: Json = False,
) -> None:
    """Why a group was rebalanced, or who leads a partition and what its other replicas wait for."""
    found = _state_from_brokers(what, kafka) if kafka else _reasons_from_nodes(what, cluster)
    print(json.dumps({"why": found}) if as_json else "\n".join(found))


def _state_from_brokers(what: str, servers: str) -> list[str]:
    from loggos.client import kafka_admin

    name, slash, number = what.rpartition("/")
    with _kafka("", servers) as found:
        return kafka_admin.explain_partition(found, name, number) if slash else kafka_admin.explain_group(found, what)


def _reasons_from_nodes(what: str, cluster: str) -> list[str]:
    from urllib.parse import quote

    from loggos.cli.status import console_status, with_port

    name, slash, number = what.rpartition("/")
    page = f"/why/topic/{quote(name, '')}/{quote(number, '')}" if slash else f"/why/group/{quote(what, '')}"
    responses = [console_status(with_port(address.strip()), STATUS_TIMEOUT_MS / 1000, page) for address in cluster.split(",")]
    if not any(responses):
        raise ConfigError(f"no node answers at {cluster}: name one that runs, with --cluster")
    found: list[str] = next((one["why"] for one in responses if one.get("why")), [])
    if not found:
        raise ConfigError(f"nothing is known of {what} at {cluster}: name a group, or a partition as orders/0")
    return found


# --- groups --------------------------------------------------------------------------------------------------------------


@group_app.command("ls")
def list_groups(cluster: Cluster = DEFAULT_CLUSTER, kafka: Servers = "", as_json: Json = False) -> None:
    """All groups, and who looks after them."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        rows = kafka_admin.groups(found)
    if as_json:
        print(json.dumps({"groups": rows}))
    else:
        _show(_count(rows, "group") if rows else "there is no group yet: a consumer with a group.id makes one", rows)


@group_app.command("show")
def show_group(name: str, cluster: Cluster = DEFAULT_CLUSTER, kafka: Servers = "", as_json: Json = False) -> None:
    """One group: its members, and how far it is behind in each partition."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        group = kafka_admin.group(found, name)
    if as_json:
        print(json.dumps(group))
        return
    _show(f"{name}: {group['state'].lower() or 'without members'}", group["members"])
    _show("positions" if group["positions"] else "it has committed nothing", group["positions"])


@group_app.command("reset")
def reset_group(
    name: str,
    topic: Annotated[str, typer.Option(help="Where")],
    to: Annotated[str, typer.Option(help="earliest, latest, an offset, or a time as 2026-01-31T12:00")],
    cluster: Cluster = DEFAULT_CLUSTER,
    kafka: Servers = "",
    as_json: Json = False,
) -> None:
    """Let a group without members go on from elsewhere in a topic."""
    from loggos.client import kafka_admin

    with _kafka(cluster, kafka) as found:
        rows = kafka_admin.reset(found, name, topic, to)
    if as_json:
        print(json.dumps({"group": name, "topic": topic, "positions": rows}))
    else:
        _show(f"{name} goes on in {topic} from", rows)
