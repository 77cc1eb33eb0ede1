"""`loggos topic` and `loggos group`, for Loggos or any Kafka. The requests are made by client/kafka_admin.py."""

from __future__ import annotations

import json
import os
import sys
from functools import partial
from pathlib import Path
from typing import Annotated, Any
from urllib.parse import quote

from typer import Argument, Option

from loggos.base.errors import ConfigError, InputError
from loggos.base.limits import STATUS_TIMEOUT_MS
from loggos.base.plurals import counted
from loggos.cli.brokers import BrokerOptions, TopicName, brokers_of, kafka_settings, require_configured
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import Situation
from loggos.cli.framework import (
    ADDRESSES,
    DEFAULT_CHOICE,
    ClusterOption,
    JsonOption,
    YesOption,
    command_group,
)
from loggos.cli.input_lines import InputLines
from loggos.cli.options import confirm
from loggos.cli.probe import require_brokers, require_cluster, require_service
from loggos.cli.progress_bar import progress_bar
from loggos.cli.record_options import KafkaConfigOption
from loggos.cli.tables import show
from loggos.cli.topic_schema import schema_app
from loggos.cli.topic_tail import tail
from loggos.client import kafka_admin
from loggos.client.resolver.probe import parse_cluster
from loggos.client.streams.records import TopicError

_ADDRESS_HELP = (
    "The brokers are found through the first of these that is set: --kafka, --cluster, $LOGGOS_KAFKA, $LOGGOS_CLUSTER, "
    f"and the cluster at {DEFAULT_CHOICE.hosts}."
)
topic_app = command_group(f"Manage topics, and send and read records, on Loggos or any Kafka.\n\n{_ADDRESS_HELP}")
group_app = command_group(f"Manage consumer groups and their offsets, on Loggos or any Kafka.\n\n{_ADDRESS_HELP}")

GroupName = Annotated[str, Argument(metavar="GROUP", help="Name of the consumer group")]
Settings = Annotated[
    list[str] | None, Option("--set", metavar="NAME=VALUE", help="Topic setting, such as retention.ms=86400000; repeatable")
]
# The bounds are those of the protocol's fields. In Kafka's own tools, -1 selects the broker's default.
_PARTITIONS_MAX = 2**31 - 1
_REPLICATION_MAX = 2**15 - 1
Replication = Annotated[int, Option(show_default=False, help="Replication factor [default: the broker's]")]
_HEADINGS = {"copies": "replication", "behind": "under-replicated", "without_leader": "offline"}  # by JSON key


def _parse_settings(given: list[str] | None) -> dict[str, str]:
    found = {}
    for one in given or ():
        name, equals, value = one.partition("=")
        if not equals or not name:
            raise ConfigError(f"--set {one!r} is not a setting: write NAME=VALUE, as retention.ms=86400000")
        found[name] = value
    return found


def _check_count(option: str, count: int, count_max: int) -> int:
    """Return the value of a numeric option. Raises ConfigError if Kafka's protocol cannot carry it."""
    if not -1 <= count <= count_max:
        raise ConfigError(f"{option} {count} is out of range: give 1 to {count_max:,}")
    return count


def _show(title: str, rows: list[dict[str, Any]]) -> None:
    keys = list(rows[0]) if rows else []
    texts = [[_text(row[head]) for head in keys] for row in rows]
    show(title, [_HEADINGS.get(head, head.replace("_", " ")) for head in keys], texts)


def _text(value: Any) -> str:
    if isinstance(value, list):
        return ",".join(map(str, value))
    return "?" if value is None else str(value)


# --- topics --------------------------------------------------------------------------------------------------------------


@topic_app.command("ls")
def list_topics(brokers: BrokerOptions, as_json: JsonOption = False) -> None:
    """List topics, with their offline and under-replicated partitions.

    Example: loggos topic ls
    """
    with brokers.admin() as found:
        rows = kafka_admin.topics(found)
    if as_json:
        print(json.dumps({"topics": rows}))
    else:
        _show(counted(len(rows), "topic") if rows else "there are no topics: create one with `loggos topic create NAME`", rows)


@topic_app.command("show")
def show_topic(brokers: BrokerOptions, name: TopicName, as_json: JsonOption = False) -> None:
    """Show a topic's leaders, in-sync replicas, offsets and settings.

    Example: loggos topic show orders
    """
    with brokers.admin(topic=name) as found:
        topic = kafka_admin.topic(found, name)
    if as_json:
        print(json.dumps(topic))
        return
    _show(name, topic["partitions"])
    for setting, value in topic["settings"].items():
        why_without_effect = topic["without_effect"].get(setting)
        print(escape_controls(f"{setting}={value}" + (f"    # {why_without_effect}" if why_without_effect else "")))


@topic_app.command("create")
def create_topic(
    brokers: BrokerOptions,
    name: TopicName,
    partitions: Annotated[int, Option(show_default=False, help="Number of partitions [default: the broker's]")] = 0,
    replication: Replication = 0,
    settings: Settings = None,
    if_not_exists: Annotated[bool, Option("--if-not-exists", help="Succeed, and change nothing, if the topic exists")] = False,
) -> None:
    """Create a topic.

    Example: loggos topic create orders --partitions 6 --replication 3
    """
    _check_count("--partitions", partitions, _PARTITIONS_MAX)
    replication = _check_count("--replication", replication, _REPLICATION_MAX)
    with brokers.admin(topic=name) as found:
        kafka_admin.create(found, name, partitions, replication, _parse_settings(settings), may_exist=if_not_exists)


@topic_app.command("alter")
def alter_topic(
    brokers: BrokerOptions,
    name: TopicName,
    partitions: Annotated[int, Option(show_default=False, help="New number of partitions; it can only grow")] = 0,
    settings: Settings = None,
    default: Annotated[list[str] | None, Option(metavar="NAME", help="Reset this setting to the broker's default")] = None,
) -> None:
    """Add partitions to a topic, or change its settings.

    Example: loggos topic alter orders --set retention.ms=86400000
    """
    _check_count("--partitions", partitions, _PARTITIONS_MAX)
    if not (partitions or settings or default):
        raise ConfigError("there is nothing to change: give --partitions, --set or --default")
    with brokers.admin(topic=name) as found:
        kafka_admin.alter(found, name, partitions, _parse_settings(settings), default or ())


@topic_app.command("rm")
def remove_topic(brokers: BrokerOptions, name: TopicName, yes: YesOption = False) -> None:
    """Delete a topic with all its records.

    Example: loggos topic rm orders --yes
    """
    confirm(f"This deletes topic {name} at {brokers.servers}, with all its records.", yes=yes, reads_pipe=True)
    with brokers.admin(topic=name) as found:
        kafka_admin.drop(found, name)


@topic_app.command("send")
def send(
    brokers: BrokerOptions,
    name: TopicName,
    key: Annotated[str | None, Option(help="Key of all records, which keeps them in one partition and in order")] = None,
    partitioner: Annotated[
        str, Option(help="How the key selects a partition: crc32 (as librdkafka) or murmur2 (as Java and kafka-python)")
    ] = "crc32",
    value: Annotated[str | None, Option(help="Send this as one record, instead of reading standard input")] = None,
    raw: Annotated[bool, Option("--raw", help="Send the bytes of each line unchanged, even if they are not text")] = False,
) -> None:
    """Send each line of standard input as a record in UTF-8.

    Example: echo hello | loggos topic send orders --key customer-7
    """
    raw_key = None if key is None else os.fsencode(key)
    is_bulk = value is None and not sys.stdin.isatty()  # A bar would garble what the user types.
    with brokers.topic(name, partitioner) as topic, progress_bar(is_bulk) as show:
        lines = InputLines(sys.stdin.buffer, is_raw=raw, on_progress=partial(show, name))
        batches = lines if value is None else [[os.fsencode(value)]]
        try:
            count = topic._send_batches([(raw_key, line) for line in batch] for batch in batches)
        except TopicError as error:
            if error.index is None:
                raise
            raise TopicError(f"line {error.index + 1}: {error} (lines acknowledged: {error.acknowledged:,})") from None
    if lines.failure:
        raise InputError(f"{lines.failure} (lines acknowledged: {count:,})")
    print(f"{counted(count, 'record')} acknowledged", file=sys.stderr)


topic_app.command("tail")(tail)
topic_app.add_typer(schema_app, name="schema")


@topic_app.command("mirror")
def mirror(
    topics: Annotated[list[str] | None, Argument(help="Topics to copy [default: all but internal ones]")] = None,
    source: Annotated[str, Option("--from", metavar=ADDRESSES, help="Brokers to copy from [default: this cluster]")] = "",
    target: Annotated[str, Option("--to", metavar=ADDRESSES, help="Brokers to copy to [default: this cluster]")] = "",
    from_config: Annotated[Path | None, Option(metavar="FILE", help="librdkafka's NAME=VALUE lines for --from")] = None,
    to_config: Annotated[Path | None, Option(metavar="FILE", help="librdkafka's NAME=VALUE lines for --to")] = None,
    replication: Replication = 0,
    cluster: ClusterOption = DEFAULT_CHOICE,
    accept_differences: Annotated[
        bool, Option("--accept-differences", help="Warn and continue if the copy differs from its source")
    ] = False,
) -> None:
    """Copy topics, their settings and group offsets to or from another Kafka.

    The command copies the records that exist when it starts. Run it again to copy those that were added since.

    Example: loggos topic mirror orders --to kafka.example.org:9092
    """
    from loggos.client.mirror import Mirror

    if not source and not target:
        raise ConfigError("give --from, --to or both: an end that is not given is this cluster")
    replication = _check_count("--replication", replication, _REPLICATION_MAX)
    profiles = (None if source else cluster.profile, None if target else cluster.profile)
    source, source_settings = _other_kafka("--from", source, from_config)
    target, target_settings = _other_kafka("--to", target, to_config)
    job = Mirror(
        source or brokers_of(cluster),
        target or brokers_of(cluster),
        topics or (),
        lambda line: print(line, file=sys.stderr),
        accept_differences=accept_differences,
        profiles=profiles,
        configs=(source_settings, target_settings),
    )
    done = job.run(replication)
    records = f"{counted(done.records, 'record')} of {counted(done.topics, 'topic')}"
    print(f"copied {records}, and the offsets of {counted(done.groups, 'group')}")


def _other_kafka(option: str, servers: str, config: Path | None) -> tuple[str, dict[str, str] | None]:
    """Return the checked addresses and the settings of one end of a mirror. The profile is never sent there."""
    if config is None:
        return servers and require_brokers(servers, None, option), None
    if not servers:
        raise ConfigError(f"{option}-config is for other brokers than the cluster's: name them with {option}")
    settings = kafka_settings(config, f"{option}-config")
    return require_configured(servers, settings), settings


@topic_app.command("why")
def why(
    what: Annotated[str, Argument(metavar="GROUP|TOPIC/PARTITION", help="A consumer group, or a partition such as orders/0")],
    cluster: ClusterOption = DEFAULT_CHOICE,
    kafka: Annotated[str, Option(metavar=ADDRESSES, help="Ask Kafka brokers instead; they report state, but no reasons")] = "",
    kafka_config: KafkaConfigOption = None,
    as_json: JsonOption = False,
) -> None:
    """Explain a group's rebalances, or the state of a partition's replicas.

    Example: loggos topic why orders/0
    """
    found = (
        _state_from_brokers(what, BrokerOptions(cluster, kafka, kafka_config)) if kafka else _reasons_from_nodes(what, cluster)
    )
    print(json.dumps({"why": found}) if as_json else escape_controls("\n".join(found)))


def _state_from_brokers(what: str, brokers: BrokerOptions) -> list[str]:
    name, slash, number = what.rpartition("/")
    with brokers.admin(topic=name, group=what) as found:
        return kafka_admin.explain_partition(found, name, number) if slash else kafka_admin.explain_group(found, what)


def _reasons_from_nodes(what: str, cluster: ClusterChoice) -> list[str]:
    from loggos.server.admin.node_status import admin_page

    name, slash, number = what.rpartition("/")
    page = f"/why/topic/{quote(name, '')}/{quote(number, '')}" if slash else f"/why/group/{quote(what, '')}"
    addresses = parse_cluster(cluster.hosts)
    require_cluster(",".join(addresses), cluster.profile)
    responses = [admin_page(address, cluster.profile, STATUS_TIMEOUT_MS / 1000, page) for address in addresses]
    if not any(responses) and cluster.profile is not None:
        return [*_state_from_brokers(what, BrokerOptions(cluster)), "no node gave reasons: they need describe on the cluster"]
    if not any(responses):
        require_service(cluster.hosts, cluster.profile, "kafka")
        raise Situation.NO_CLUSTER.error(
            address=cluster.hosts, reason="no admin port responds to this machine and user", option="--cluster"
        )
    found: list[str] = next((one["why"] for one in responses if one.get("why")), [])
    if not found:
        kind, command = ("partition", "loggos topic ls") if slash else ("group", "loggos group ls")
        raise Situation.NOT_FOUND.error(kind=kind, name=what, command=command)
    return found


# --- groups --------------------------------------------------------------------------------------------------------------


@group_app.command("ls")
def list_groups(brokers: BrokerOptions, as_json: JsonOption = False) -> None:
    """List consumer groups, with their state and coordinator.

    Example: loggos group ls
    """
    with brokers.admin() as found:
        rows = kafka_admin.groups(found)
    if as_json:
        print(json.dumps({"groups": rows}))
    else:
        _show(counted(len(rows), "group") if rows else "there are no groups: a consumer with a group.id creates one", rows)


@group_app.command("show")
def show_group(brokers: BrokerOptions, name: GroupName, as_json: JsonOption = False) -> None:
    """Show a group's members, and its offset and lag in each partition.

    The lag covers every partition of the topics that the group subscribes to or has committed in. Where the group has no
    committed offset, all records count.

    Example: loggos group show billing
    """
    with brokers.admin(group=name) as found:
        group = kafka_admin.group(found, name)
    if as_json:
        print(json.dumps(group))
        return
    _show(f"{name}: {group['state'].lower() or 'without members'}", group["members"])
    rows = [row | {"offset": "none"} if row["offset"] is None else row for row in group["positions"]]
    _show("offsets" if rows else "the group has no committed offsets", rows)
    if group["incomplete_because"]:
        print(escape_controls(f"the lag is incomplete: {group['incomplete_because']}"))


@group_app.command("reset")
def reset_group(
    brokers: BrokerOptions,
    name: GroupName,
    topic: Annotated[str, Option(help="Topic whose offsets are reset")],
    to: Annotated[str, Option(help="earliest, latest, an offset, or a time such as 2026-01-31T12:00")],
    as_json: JsonOption = False,
) -> None:
    """Reset a group's offsets in one topic. The group must have no members.

    Example: loggos group reset billing --topic orders --to earliest
    """
    with brokers.admin(topic=topic, group=name) as found:
        rows = kafka_admin.reset(found, name, topic, to)
    if as_json:
        print(json.dumps({"group": name, "topic": topic, "positions": rows}))
    else:
        _show(f"offsets of group {name} in topic {topic}", rows)


@group_app.command("rm")
def remove_group(brokers: BrokerOptions, name: GroupName, yes: YesOption = False, as_json: JsonOption = False) -> None:
    """Delete a group and its committed offsets. The group must have no members.

    Example: loggos group rm billing --yes
    """
    confirm(f"This deletes group {name} at {brokers.servers}, with its committed offsets.", yes=yes, reads_pipe=True)
    with brokers.admin(group=name) as found:
        kafka_admin.delete_group(found, name)
    if as_json:
        print(json.dumps({"group": name, "deleted": True}))
