"""Tries a schema on a topic's most recent records, so that a mistake shows before a query depends on it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any, Final

import pyarrow as pa

from loggos.analytics.decoding.checks import ColumnChecks
from loggos.analytics.decoding.columns import parse_columns
from loggos.analytics.decoding.formats import RecordDecoder, RegistrySettings
from loggos.analytics.decoding.schema import TopicSchema
from loggos.analytics.decoding.values import Records
from loggos.client.streams.arrow_batches import BatchReader

CHECKED_RECORDS: Final = 1_000  # shared among the partitions; enough to find a wrong name or unit


def check_schema(
    topic: str, schema: TopicSchema, servers: str, settings: Mapping[str, Any], registry: RegistrySettings
) -> tuple[int, list[str]]:
    """Return how many records were checked, and the warnings. Raises TopicError, or FormatError if the registry fails."""
    check = _Check(topic, schema, registry)
    with BatchReader(servers, settings) as reader:
        filled = [one for one in reader.ranges(topic) if one.start < one.end]
        share = max(CHECKED_RECORDS // max(len(filled), 1), 2)  # The last offset may be a transaction's marker.
        recent = [one._replace(start=max(one.start, one.end - share)) for one in filled]
        with closing(reader.read(topic, recent, headers=True)) as batches:
            for batch in batches:
                check.add(batch)
    return check.count, list(check.warnings())


class _Check:
    def __init__(self, topic: str, schema: TopicSchema, registry: RegistrySettings) -> None:
        self.count = 0
        self._decoder = RecordDecoder(topic, schema, registry)
        self._columns = parse_columns(schema.columns) if schema.columns else []
        self._expects_json = bool(self._columns) or schema.value.format != "auto"
        self._checks = ColumnChecks()
        self._problems: Counter[str] = Counter()
        self._examples: dict[str, str] = {}

    def add(self, batch: pa.RecordBatch) -> None:
        values = self._decoder.values(batch["value"], batch["headers"])
        records = Records(values.json, batch["partition"], batch["offset"])
        self.count += len(batch)
        self._note("the key is unreadable", records, self._decoder.keys(batch["key"], batch["headers"]).errors)
        self._note("the value is unreadable", records, (records.unreadable if self._expects_json else {}) | values.errors)
        self._note("the value has no fields", records, records.not_objects if self._columns else {})
        for column in self._columns:
            misfits = self._checks.convert(records, column).misfits
            self._note(f"column {column.name} does not fit", records, {each.row: str(each) for each in misfits})

    def warnings(self) -> Iterator[str]:
        for problem, count in self._problems.items():
            yield f"{problem} in {count:,} of {self.count:,} records, as at {self._examples[problem]}"
        yield from self._checks.warnings()

    def _note(self, problem: str, records: Records, reasons: Mapping[int, str]) -> None:
        if reasons:
            row = min(reasons)
            self._problems[problem] += len(reasons)
            self._examples.setdefault(problem, f"{records.position(row)}: {reasons[row]}")
