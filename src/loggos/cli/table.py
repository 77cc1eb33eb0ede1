"""`loggos table`: copy topics into Apache Iceberg tables, and list, show, rebuild and delete those tables."""

from __future__ import annotations

import json
import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Final

from typer import Argument, Option

from loggos.analytics.tables.layout import rebuild_command
from loggos.analytics.tables.pointers import Pointers, TableNotFound
from loggos.analytics.tables.progress import RecordsMissing
from loggos.analytics.tables.summary import describe
from loggos.base.errors import ConfigError, LoggosError
from loggos.base.extras import require_extra
from loggos.base.plurals import counted
from loggos.base.run_ahead import run_ahead
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.framework import (
    ADDRESSES,
    DEFAULT_CHOICE,
    ClusterOption,
    JsonOption,
    YesOption,
    cluster_rules,
    command_group,
)
from loggos.cli.options import MILLISECONDS, as_typed, confirm
from loggos.cli.probe import require_cluster
from loggos.cli.record_options import KafkaConfigOption, RegistryOption, SchemaOption, read_kafka_config, schema_options
from loggos.cli.tables import show
from loggos.client.cluster import Cluster, connect
from loggos.client.errors import Refused, VersionChanged
from loggos.client.table_names import GROUP_PREFIX, TableError, check_name

if TYPE_CHECKING:
    from loggos.analytics.decoding.schema import TopicSchema
    from loggos.analytics.decoding.schema_store import SchemaOptions
    from loggos.analytics.tables.sink import Copied
    from loggos.security.profile import Profile

table_app = command_group("Copy topics into Apache Iceberg tables, and manage those tables.")

_KEEP_HELP = "How long an outdated snapshot stays readable [default: the table's, at first 1h]"
TableName = Annotated[str, Argument(metavar="TABLE", help="Name of the table")]
_LISTED: Final = ("table", "topic", "rows", "errors", "files", "bytes")
_SNAPSHOTS_SHOWN: Final = 10  # --json has all


@table_app.command("sink")
@cluster_rules("always_connects")
def sink(
    topic: Annotated[str, Argument(metavar="TOPIC", help="A topic whose values are JSON objects, Avro or Protobuf")],
    table: Annotated[str, Option(metavar="NAME", help="Name of the table [default: the topic's, with _ for each dot]")] = "",
    columns: Annotated[
        str | None, Option(metavar="LIST", help='Fields to copy, as "id bigint, item text" [default: all, with inferred types]')
    ] = None,
    every_ms: Annotated[int, MILLISECONDS.within("1ms").option("--every", help="Time between commits")] = as_typed("60s"),
    once: Annotated[bool, Option("--once", help="Copy what the topic holds, and exit")] = False,
    keep_ms: Annotated[int | None, MILLISECONDS.within("1ms").or_word("").option("--keep", help=_KEEP_HELP)] = None,
    skip_missing: Annotated[
        bool, Option("--skip-missing", help="Continue if records were deleted before being copied, or the topic was recreated")
    ] = False,
    cluster: ClusterOption = DEFAULT_CHOICE,
    kafka: Annotated[str, Option(metavar=ADDRESSES, help="Brokers that have the topic [default: the cluster's]")] = "",
    kafka_config: KafkaConfigOption = None,
    schema: SchemaOption = None,
    registry: RegistryOption = None,
    as_json: JsonOption = False,
) -> None:
    """Copy a topic into a table, exactly once.

    The sink creates the table, merges its small files and expires its snapshots. It prints a line for each commit of rows. On
    SIGTERM or Ctrl-C, it commits and exits.

    Example: loggos table sink orders --columns "id bigint, item text, price decimal(9,2)"
    """
    _require_extra("a sink")
    if kafka_config and not kafka:
        raise ConfigError("--kafka-config is for other brokers than the cluster's: name them with --kafka")
    name = check_name(table or topic.replace(".", "_"))
    every_s = every_ms / 1000

    from loggos.analytics.decoding.columns import parse_columns
    from loggos.analytics.tables.sink import Sink, SinkOptions, rewrite_logger, source_of, store_of
    from loggos.analytics.tables.source import TopicSource

    declared = () if columns is None else parse_columns(columns)
    options = SinkOptions(declared, keep_ms, skip_missing, schemas=schema_options(schema, registry))
    settings = read_kafka_config(kafka_config) if kafka_config else None
    logging.getLogger("loggos.client").addHandler(_WarningHandler(logging.WARNING))
    rewrite_logger.setLevel(logging.INFO)
    rewrite_logger.addHandler(_WarningHandler())
    with _connected(cluster, kafka) as client:
        source = source_of(client, topic) if settings is None else TopicSource(topic, lambda: kafka, settings)
        copier = Sink(source, store_of(client, name), options, partial(_print_commit, name, as_json))
        _stop_on_signals(copier.stop)
        if not once:
            warn(f"copying topic {topic} into table {name} every {every_s:g} s; Ctrl-C commits and stops")
        copier.run(None if once else every_s)


@table_app.command("rebuild")
def rebuild_table(
    name: TableName,
    columns: Annotated[
        str | None, Option(metavar="LIST", help='Columns to change or add, as "price double, at timestamp(s)". The others stay')
    ] = None,
    schema: SchemaOption = None,
    registry: RegistryOption = None,
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Change the types of a table's columns, and repair its error rows.

    The rows come from the table itself, so the topic is not needed. They are replaced in one commit, and sinks can keep running.

    Example: loggos table rebuild orders --columns "price decimal(12,4)"
    """
    _require_extra("rebuilding a table")
    from loggos.analytics.decoding.columns import parse_columns
    from loggos.analytics.decoding.formats import RegistrySettings
    from loggos.analytics.tables.rewrite import rebuild
    from loggos.analytics.tables.sink import store_of

    declared = () if columns is None else parse_columns(columns)
    options = schema_options(schema, registry)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the rebuild deletes its files
    with _connected(cluster) as client:
        pointers = Pointers(client)
        topic = describe(pointers, pointers.get(name))["topic"]
        topic_schema = _topic_schema(client, topic, options) if topic else None
        rebuilt = rebuild(store_of(client, name), declared, topic_schema, registry=RegistrySettings.for_option(registry))
        table = describe(pointers, pointers.get(name))
    if as_json:
        print(json.dumps({"table": name, **rebuilt._asdict()}))
    else:
        errors = f"{rebuilt.errors:,} with _error (before: {rebuilt.errors_before:,})"
        print(f"{name}: rebuilt {counted(rebuilt.rows, 'row')}, {errors}")
        for column, kind in rebuilt.columns.items():
            print(escape_controls(f"column {column} is {kind}"))
    for notice in table["notices"]:
        warn(notice)
    if table["repair"] not in (None, rebuild_command(name)):
        warn(f"some values still do not fit: `{table['repair']}` would make them fit")


def _topic_schema(client: Cluster, topic: str, options: SchemaOptions) -> TopicSchema:
    """Return the schema with which to read a table's `_raw` again, also if the topic or the brokers are gone."""
    from loggos.analytics.decoding.schema import TopicSchema
    from loggos.analytics.decoding.schema_store import load_schema
    from loggos.protocols.kafka.client import KafkaFailure
    from loggos.security.kafka_settings import missing_route

    servers = client._session.kafka_address()
    try:
        reason = None if options.schemas else missing_route(client._session.profile, servers)
        if reason:
            raise KafkaFailure(reason)
        if servers or options.schemas:
            return load_schema(topic, servers, client._shared_brokers().settings, options)
    except KafkaFailure as error:
        warn(f"rebuilding without the stored schema of topic {topic}, which cannot be read: {error}")
    return TopicSchema(registry=options.registry)


def _require_extra(what: str) -> None:
    require_extra(what, "sql", "pyiceberg", "pyarrow", "numpy", "confluent_kafka")


@table_app.command("ls")
def list_tables(cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """List the tables, with their topics and sizes.

    Example: loggos table ls
    """
    tables = []
    with _connected(cluster) as client:
        pointers = Pointers(client)
        for name, wait in run_ahead(lambda each: describe(pointers, pointers.get(each)), pointers.names()):
            try:
                tables.append(wait())
            except (TableError, Refused, FileNotFoundError, PermissionError) as error:
                warn(f"cannot read table {name}: {error}")
                tables.append({"table": name})
    if as_json:
        print(json.dumps({"tables": [{key: table.get(key) for key in (*_LISTED, "updated_ms")} for table in tables]}))
    elif tables:
        _show_tables("tables", tables)
    else:
        print("There are no tables. Copy a topic into one with `loggos table sink TOPIC`.")


@table_app.command("show")
def show_table(name: TableName, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """Show a table's columns, offsets, gaps and snapshots.

    Example: loggos table show orders
    """
    with _connected(cluster) as client:
        pointers = Pointers(client)
        table = describe(pointers, pointers.get(name))
    if as_json:
        print(json.dumps(table))
        return
    _show_tables(table["location"], [table])
    snapshots = [{**each, "time": _time(each["time_ms"])} for each in table["snapshots"][-_SNAPSHOTS_SHOWN:]]
    columns = [{**each, "declared": table["declared"].get(each["name"], "")} for each in table["columns"]]
    for title, keys, rows in (
        ("columns", ("name", "type", "declared") if table["declared"] else ("name", "type"), columns),
        (f"next offsets; `loggos group show {table['group']}` has the lag", ("partition", "offset"), table["offsets"]),
        ("latest snapshots", ("id", "time", "operation", "rows", "files"), snapshots),
    ):
        if rows:
            print()
            show(title, keys, [[row[key] for key in keys] for row in rows])
    for gap in table["gaps"]:
        print(escape_controls(f"gap: {gap}"))
    for notice in table["notices"]:
        print(escape_controls(f"warning: {notice}"))
    if table["repair"]:
        print(escape_controls(f"{counted(table['errors'], 'error row')}: `{table['repair']}` repairs those that are readable"))


@table_app.command("accept-errors")
def accept_table_errors(name: TableName, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """End the warnings about a table's error rows and columns, until there are further ones. The rows stay.

    Example: loggos table accept-errors orders
    """
    _require_extra("changing a table")
    from loggos.analytics.tables.sink import accept_errors, store_of

    with _connected(cluster) as client:
        Pointers(client).get(name)
        count = accept_errors(store_of(client, name))
    print(json.dumps({"table": name, "accepted_errors": count}) if as_json else f"{name}: accepted {counted(count, 'error row')}")


@table_app.command("rm")
def remove_table(
    name: TableName, yes: YesOption = False, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False
) -> None:
    """Delete a table with all its files. Its topic stays, and its running sinks stop.

    Example: loggos table rm orders --yes
    """
    with _connected(cluster) as client:
        pointers = Pointers(client)
        pointers.get(name)
        confirm(f"This deletes table {name} at {cluster.hosts}, with all its files.", yes=yes, reads_pipe=True)
        pointers.purge(pointers.get(name))
        _delete_group(client, cluster.profile, GROUP_PREFIX + name)
    if as_json:
        print(json.dumps({"table": name, "deleted": True}))


@contextmanager
def _connected(cluster: ClusterChoice, kafka: str = "") -> Iterator[Cluster]:
    """Yield a connection, and give the errors of tables their exit codes."""
    require_cluster(cluster.hosts, cluster.profile)
    try:
        with connect(cluster.hosts, profile=cluster.profile_path, kafka=kafka) as client:
            yield client
    except TableNotFound as error:
        raise CommandError(Situation.NOT_FOUND, str(error)) from None
    except (RecordsMissing, Refused, VersionChanged) as error:
        raise CommandError(Situation.REJECTED, str(error)) from None
    except OSError as error:
        advice = "ask for `loggos grant USER tables`" if isinstance(error, PermissionError) else "check `loggos status`"
        raise CommandError(Situation.REJECTED, f"cannot use the table's files: {error}: {advice}") from None


def _delete_group(client: Cluster, profile: Profile | None, group: str) -> None:
    """Delete the consumer group of a deleted table, whose lag would otherwise grow for ever."""
    from loggos.client.kafka_admin import delete_group
    from loggos.protocols.kafka.client import Kafka, KafkaFailure
    from loggos.protocols.kafka.errors import Code

    try:
        if servers := client._session.kafka_address():
            with Kafka(servers, profile=profile) as brokers:
                delete_group(brokers, group)
    except LoggosError as error:
        if not (isinstance(error, KafkaFailure) and error.code == Code.GROUP_ID_NOT_FOUND):
            warn(f"the table is deleted, but its group is not ({error}): run `loggos group rm {group}`")


class _WarningHandler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        warn(record.getMessage())


def _stop_on_signals(stop: Callable[[], None]) -> None:
    """Call `stop` at SIGTERM or SIGINT. The same signal again ends the process at once, which is safe too."""

    def handle(number: int, _: object) -> None:
        signal.signal(number, signal.SIG_DFL)
        threading.Thread(target=stop).start()  # The interrupted thread may hold a lock that `stop` needs.

    signal.signal(signal.SIGTERM, handle)
    signal.signal(signal.SIGINT, handle)


def _print_commit(table: str, as_json: bool, copied: Copied) -> None:
    line = f"{table}: committed {copied.rows:,} {'row' if copied.rows == 1 else 'rows'}"
    if copied.errors:
        line += f", {copied.errors:,} with _error"
    if copied.behind:
        line += f"; {copied.behind:,} offsets to go"
    try:
        print(json.dumps({"table": table, **copied._asdict()}) if as_json else line, flush=True)
    except OSError as error:  # The sink would take it for an outage of the cluster.
        raise Situation.OUTPUT_FAILED.error(reason=error.strerror) from None


def _show_tables(title: str, tables: list[dict[str, Any]]) -> None:
    rows = [[*(_cell(table.get(key)) for key in _LISTED), _time(table.get("updated_ms"))] for table in tables]
    show(title, (*_LISTED, "updated"), rows)


def _cell(value: int | str | None) -> str:
    return f"{value:,}" if isinstance(value, int) else value or "-"


def _time(time_ms: int | None) -> str:
    return "-" if time_ms is None else f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
