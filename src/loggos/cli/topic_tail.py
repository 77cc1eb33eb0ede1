"""`loggos topic tail`. A terminal gets decoded text. A program gets the stored bytes, unless it asks for decoding."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, Annotated, Any

from typer import Option

from loggos.base.errors import ConfigError
from loggos.cli.brokers import BrokerOptions, TopicName
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import warn
from loggos.cli.framework import JsonOption
from loggos.cli.json_values import bytes_fields
from loggos.cli.options import SECONDS
from loggos.cli.record_options import RegistryOption, SchemaOption, schema_options
from loggos.client import kafka_admin
from loggos.client.streams.records import Record, TopicError
from loggos.client.timeouts import parse_timeout

if TYPE_CHECKING:
    from loggos.analytics.decoding.formats import RecordDecoder
    from loggos.client.streams.reader import TopicReader

_DECODE_HELP = "Decode records, or print them as stored [default: decode on a terminal, or with --schema or --registry]"


def tail(
    brokers: BrokerOptions,
    name: TopicName,
    start: Annotated[str, Option("--from", help="Where to start: earliest or latest")] = "latest",
    group: Annotated[str | None, Option(help="Read as a member of this consumer group, and commit offsets")] = None,
    quiet: Annotated[float | None, SECONDS.within(None).option(help="Exit after this long without a record")] = None,
    decode: Annotated[bool | None, Option("--decode/--raw", show_default=False, help=_DECODE_HELP)] = None,
    schema: SchemaOption = None,
    registry: RegistryOption = None,
    as_json: JsonOption = False,
) -> None:
    """Print records as they arrive, until Ctrl-C.

    Example: loggos topic tail orders --from earliest --quiet 2
    """
    from loggos.analytics.decoding.formats import FormatError, RecordDecoder, RegistrySettings
    from loggos.analytics.decoding.schema_store import load_schema

    if group == "":  # librdkafka would abort the process
        raise ConfigError("--group is empty: name a consumer group, or leave the option out")
    if decode is None:
        decode = bool(schema or registry) or (sys.stdout.isatty() and not as_json)
    options = schema_options(schema, registry)
    timeout_s = parse_timeout(quiet)
    located = BrokerOptions(brokers.cluster, brokers.servers, brokers.kafka_config)
    try:
        decoder = None
        if decode:
            topic_schema = load_schema(name, brokers.direct_servers, brokers.settings, options)
            decoder = RecordDecoder(name, topic_schema, RegistrySettings.for_option(registry))
        with located.topic(name) as topic, closing(topic._reader(group, start, in_batches=True)) as reader:
            if decoder is None:
                _print_stored(reader, timeout_s, as_json)
            else:
                _print_each(reader, timeout_s, lambda record: _decoded(record, reader.headers(), decoder, as_json))
    except FormatError as error:
        raise FormatError(f"{error}. --raw prints the stored bytes") from None
    except TopicError:
        with brokers.admin(topic=name) as admin:
            kafka_admin.topic(admin, name)  # gives the usual error for a missing topic or unreachable brokers
        raise


def _print_stored(reader: TopicReader[bytes], timeout_s: float | None, as_json: bool) -> None:
    if as_json:
        _print_each(reader, timeout_s, lambda record: json.dumps(_record_fields(record)))
    else:
        while values := reader.next_values(timeout_s):
            _print_line(b"\n".join([value or b"" for value in values]))


def _print_each(reader: TopicReader[bytes], timeout_s: float | None, to_text: Callable[[Record[bytes]], str]) -> None:
    """Print a line for each record. The lines of a batch are written before the reader waits, or counts them as processed."""
    while (record := reader.next(timeout_s)) is not None:
        lines = []
        try:
            lines.append(to_text(record))
            while reader.has_next:
                record = reader.next(timeout_s)
                assert record is not None
                lines.append(to_text(record))
        finally:
            if lines:
                _print_line("\n".join(lines).encode())


def _decoded(record: Record[bytes], headers: list[tuple[str, bytes | None]], decoder: RecordDecoder, as_json: bool) -> str:
    from loggos.analytics.decoding.readable import unescape

    parts = {"key": decoder.key(record.raw_key, headers)} if as_json else {}
    parts["value"] = decoder.value(record.value, headers)
    errors = {part: decoded.error for part, decoded in parts.items() if decoded.error}
    for part, reason in errors.items():
        warn(f"warning: the {part} at partition {record.partition}, offset {record.offset} is not decoded: {reason}")
    if as_json:
        fields = _record_fields(record) | {f"{part}_error": reason for part, reason in errors.items()}
        return json.dumps(fields | {part: decoded.text for part, decoded in parts.items()})
    return unescape(parts["value"].text or "")


def _print_line(data: bytes) -> None:
    """Print `data` and a newline: as escaped text on a terminal, or else exactly."""
    if sys.stdout.isatty():
        print(escape_controls(data.decode("utf-8", "backslashreplace")), flush=True)
    else:
        rest = memoryview(data + b"\n")
        while rest:  # With PYTHONUNBUFFERED, a signal can cut a write to a pipe short.
            rest = rest[sys.stdout.buffer.write(rest) :]
        sys.stdout.buffer.flush()


def _record_fields(record: Record[bytes]) -> dict[str, Any]:
    """Return a record for JSON. A key or value that is not UTF-8 is also given exactly, as `key_base64` or `value_base64`."""
    fields: dict[str, Any] = {"partition": record.partition, "offset": record.offset, "at": record.at.isoformat()}
    return fields | bytes_fields("key", record.raw_key) | bytes_fields("value", record.value)
