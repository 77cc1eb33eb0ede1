"""`loggos table`: copy topics into Apache Iceberg tables, and list, show and delete those tables."""

from __future__ import annotations

import json
import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer
from typer import Argument, Option

from loggos.base.errors import ConfigError, InputError, LoggosError
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.framework import ADDRESSES, DEFAULT_CLUSTER, ClusterOption, JsonOption, YesOption, command_group, current_profile
from loggos.cli.probe import require_cluster
from loggos.cli.tables import show
from loggos.client.cluster import Cluster, connect
from loggos.client.errors import Refused, VersionChanged
from loggos.client.tables.pointers import Pointers, TableError, TableNotFound, check_name
from loggos.client.tables.progress import GROUP_PREFIX, RecordsMissing
from loggos.client.tables.summary import describe

if TYPE_CHECKING:
    from loggos.client.tables.sink import Copied

table_app = command_group("Copy topics into Apache Iceberg tables, and manage those tables.")

TableName = Annotated[str, Argument(metavar="TABLE", help="Name of the table")]
_LISTED: Final = ("table", "topic", "rows", "errors", "files", "bytes")
_SNAPSHOTS_SHOWN: Final = 10  # --json has all


@table_app.command("sink")
def sink(
    topic: Annotated[str, Argument(metavar="TOPIC", help="A topic whose values are JSON objects")],
    table: Annotated[str, Option(metavar="NAME", help="Name of the table [default: the topic's, with _ for each dot]")] = "",
    columns: Annotated[
        str | None, Option(metavar="LIST", help='Fields to copy, as "id bigint, item text" [default: all, with inferred types]')
    ] = None,
    every: Annotated[str, Option(metavar="DURATION", help="Time between commits")] = "60s",
    once: Annotated[bool, Option("--once", help="Copy what the topic holds, and exit")] = False,
    keep: Annotated[
        str, Option(metavar="DURATION", help="How long an outdated snapshot stays readable [default: the table's, at first 1h]")
    ] = "",
    skip_missing: Annotated[
        bool, Option("--skip-missing", help="Continue if records were deleted before being copied, or the topic was recreated")
    ] = False,
    cluster: ClusterOption = DEFAULT_CLUSTER,
    kafka: Annotated[str, Option(metavar=ADDRESSES, help="Brokers that have the topic [default: the cluster's]")] = "",
    kafka_config: Annotated[
        Path | None, Option(metavar="FILE", help="librdkafka's NAME=VALUE lines for --kafka, in place of the profile")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Copy a topic into a table, exactly once.

    The sink creates the table, merges its small files and expires its snapshots. It prints a line for each commit of rows. On
    SIGTERM or Ctrl-C, it commits and exits.

    Example: loggos table sink orders --columns "id bigint, item text, price decimal(9,2)"
    """
    if missing := [name for name in ("pyiceberg", "pyarrow", "numpy", "confluent_kafka") if find_spec(name) is None]:
        raise ConfigError(f"a sink needs {missing[0]}: pip install 'loggos[sql]'")
    if kafka_config and not kafka:
        raise ConfigError("--kafka-config is for other brokers than the cluster's: name them with --kafka")
    name = check_name(table or topic.replace(".", "_"))
    every_s = _milliseconds("--every", every) / 1000
    keep_ms = _milliseconds("--keep", keep) if keep else None

    from loggos.client.tables.columns import parse_columns
    from loggos.client.tables.sink import Sink, SinkOptions, source_of, store_of
    from loggos.client.tables.source import TopicSource

    options = SinkOptions(() if columns is None else parse_columns(columns), keep_ms, skip_missing)
    logging.getLogger("loggos.client").addHandler(_WarningHandler(logging.WARNING))
    with _connected(cluster, kafka) as client:
        source = TopicSource(topic, lambda: kafka, _read_settings(kafka_config)) if kafka_config else source_of(client, topic)
        copier = Sink(source, store_of(client, name), options, partial(_print_commit, name, as_json))
        _stop_on_signals(copier.stop)
        if not once:
            warn(f"copying topic {topic} into table {name} every {every_s:g} s; Ctrl-C commits and stops")
        copier.run(None if once else every_s)


@table_app.command("ls")
def list_tables(cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """List the tables, with their topics and sizes.

    Example: loggos table ls
    """
    tables = []
    with _connected(cluster) as client:
        pointers = Pointers(client)
        for name in pointers.names():
            try:
                tables.append(describe(pointers, pointers.get(name)))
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
def show_table(name: TableName, cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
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
    for title, keys, rows in (
        ("columns", ("name", "type"), table["columns"]),
        (f"next offsets; `loggos group show {table['group']}` has the lag", ("partition", "offset"), table["offsets"]),
        ("latest snapshots", ("id", "time", "operation", "rows", "files"), snapshots),
    ):
        if rows:
            print()
            show(title, keys, [[row[key] for key in keys] for row in rows])
    for gap in table["gaps"]:
        print(escape_controls(f"gap: {gap}"))


@table_app.command("rm")
def remove_table(
    name: TableName, yes: YesOption = False, cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False
) -> None:
    """Delete a table with all its files. Its topic stays, and its running sinks stop.

    Example: loggos table rm orders --yes
    """
    with _connected(cluster) as client:
        pointers = Pointers(client)
        pointers.get(name)
        if not yes:
            typer.confirm(f"Delete table {name} at {cluster}, with all its files?", abort=True, err=True)
        pointers.purge(pointers.get(name))
        _delete_group(client, GROUP_PREFIX + name)
    if as_json:
        print(json.dumps({"table": name, "deleted": True}))


@contextmanager
def _connected(cluster: str, kafka: str = "") -> Iterator[Cluster]:
    """Yield a connection, and give the errors of tables their exit codes."""
    require_cluster(cluster)
    try:
        with connect(cluster, kafka=kafka) as client:
            yield client
    except TableNotFound as error:
        raise CommandError(Situation.NOT_FOUND, str(error)) from None
    except (RecordsMissing, Refused, VersionChanged) as error:
        raise CommandError(Situation.REJECTED, str(error)) from None
    except OSError as error:
        advice = "ask for `loggos grant USER tables`" if isinstance(error, PermissionError) else "check `loggos status`"
        raise CommandError(Situation.REJECTED, f"cannot use the table's files: {error}: {advice}") from None


def _delete_group(client: Cluster, group: str) -> None:
    """Delete the consumer group of a deleted table, whose lag would otherwise grow for ever."""
    from loggos.client.kafka_admin import delete_group
    from loggos.protocols.kafka.client import Kafka, KafkaFailure
    from loggos.protocols.kafka.errors import Code

    try:
        if servers := client._session.kafka_address():
            with Kafka(servers, profile=current_profile()) as brokers:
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


def _milliseconds(option: str, text: str) -> int:
    from loggos.fleet.fleet_file.values import parse_duration

    try:
        duration_ms = parse_duration(text)
    except InputError as error:
        raise InputError(f"{option}: {error}") from None
    if duration_ms <= 0:
        raise InputError(f"{option} must be longer than 0, such as 60s")
    return duration_ms


def _read_settings(path: Path) -> dict[str, str]:
    try:
        lines = path.read_text("utf-8-sig").splitlines()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read --kafka-config: {error}") from None
    settings = {}
    for number, line in enumerate(map(str.strip, lines), 1):
        if line and not line.startswith("#"):
            name, equals, value = line.partition("=")
            if not equals:
                raise ConfigError(f"line {number} of {path} is not a setting: write NAME=VALUE")
            settings[name.strip()] = value.strip()
    return settings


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
