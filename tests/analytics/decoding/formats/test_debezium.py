"""The records in shops.jsonl, which Debezium 3.7 wrote for the table in shops.py with Kafka Connect's default converter."""

import json
from pathlib import Path

import pyarrow as pa
import pytest

from loggos.analytics.decoding.conversion import convert
from loggos.analytics.decoding.schema import Encoding
from loggos.analytics.decoding.shapes import shape_of
from loggos.analytics.decoding.values import Records
from tests.analytics.decoding.formats import shops
from tests.analytics.decoding.formats.encoding import decoder
from tests.analytics.sql.records import write

LINES = Path(__file__).with_name("shops.jsonl").read_text().splitlines()
RECORDS = [[part and json.dumps(part).encode() for part in json.loads(line)] for line in LINES]


def test_keys_dates_times_and_decimals():
    connect = decoder(key=Encoding(format="connect"), value=Encoding(format="connect"))
    assert [json.loads(connect.key(key).text) for key, _ in RECORDS[:2]] == shops.KEYS
    batch = connect.values(pa.array([value for _, value in RECORDS]))
    records = Records(batch.json)
    target = shape_of(records).fields["after"].type(("after",), hints=batch.hints)
    assert convert(records.member("after"), target, ("after",)).array.to_pylist() == [shops.FIRST, shops.SECOND, None, None]


@pytest.mark.process
def test_sql_and_the_sink_read_envelopes_without_a_stored_schema(reader):
    for key, value in RECORDS:
        write(reader.brokers, "recorded", [value], key=key)
    shops.check_rows(reader, "recorded", "payload.")
    as_written = "SELECT value->>'$.payload.after.founded' AS days, schema.type FROM topics.recorded LIMIT 1"
    assert reader.rows(as_written) == [{"days": "-165", "type": "struct"}]
