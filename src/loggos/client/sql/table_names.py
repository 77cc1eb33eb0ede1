"""Lists the tables that a user can query."""

from __future__ import annotations

from collections.abc import Callable

from loggos.base.errors import LoggosError
from loggos.client import kafka_admin
from loggos.client.sql.sources import Sources
from loggos.client.sql.statements import TableName
from loggos.client.sql.system import KAFKA_TABLES, SYSTEM_TABLES


def list_tables(sources: Sources, warn: Callable[[str], None]) -> list[TableName]:
    """Return the topics, Iceberg tables and system tables. If a service cannot be asked, call `warn` and list the rest.

    Every topic is also a table in `latest`, which is not listed again.
    """
    tables = []
    for schema, names_in in (("topics", _topics), ("tables", _iceberg_tables)):
        try:
            tables += [TableName(schema, name) for name in names_in(sources)]
        except LoggosError as error:
            warn(f"cannot list the {schema}: {error}")
    return tables + [TableName("system", name) for name in (SYSTEM_TABLES if sources.cluster else KAFKA_TABLES)]


def _topics(sources: Sources) -> list[str]:
    with sources.kafka() as kafka:
        return [row["topic"] for row in kafka_admin.topics(kafka)]


def _iceberg_tables(sources: Sources) -> list[str]:
    from loggos.client.tables.pointers import Pointers

    return list(Pointers(sources.client()).names()) if sources.cluster else []
