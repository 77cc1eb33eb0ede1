"""A PostgreSQL table with Debezium's main semantic types, and the rows that readers must get from its change events."""

from datetime import UTC, date, datetime, time
from decimal import Decimal

SETUP = """
CREATE TABLE shops (
    id bigint, founded date, opens time, closes time(3), seen timestamp, counted timestamp(3), paid timestamptz,
    rent numeric(20,2), rate numeric, holidays date[], PRIMARY KEY (id, founded)
);
INSERT INTO shops VALUES (
    9007199254740993, '1969-07-20', '08:30:00.000001', '23:59:59.999', '1969-12-31 23:59:59.999999', '2024-02-29 12:00:00.123',
    '2024-03-31 02:30:00.5+02', -123456789012345678.91, 0.1234567890123456789012, '{2024-12-25}'
)"""
CHANGES = """
INSERT INTO shops (id, founded, rent, rate) VALUES (2, '2024-02-29', 0.10, 1500);
DELETE FROM shops WHERE id = 2
"""
RECORDS = 4  # a snapshot's row, an insert, a delete, and its tombstone
FIRST = {
    "id": 9007199254740993,
    "founded": date(1969, 7, 20),
    "opens": time(8, 30, 0, 1),
    "closes": time(23, 59, 59, 999000),
    "seen": datetime(1969, 12, 31, 23, 59, 59, 999999, UTC),
    "counted": datetime(2024, 2, 29, 12, 0, 0, 123000, UTC),
    "paid": datetime(2024, 3, 31, 0, 30, 0, 500000, UTC),
    "rent": Decimal("-123456789012345678.91"),
    "rate": Decimal("0.1234567890123456789012"),
    "holidays": [date(2024, 12, 25)],
}
SECOND = dict.fromkeys(FIRST) | {"id": 2, "founded": date(2024, 2, 29), "rent": Decimal("0.10"), "rate": 1500}
KEYS = [{"id": row["id"], "founded": str(row["founded"])} for row in (FIRST, SECOND)]
KEYS_AS_WRITTEN = [{"id": FIRST["id"], "founded": "-165"}, {"id": 2, "founded": "19782"}]


def check_rows(reader, topic, prefix=""):
    """Sink the topic, and check its rows in both places. `prefix` is the path of the payload, if the envelope is kept."""
    table = topic.partition(".")[0]
    reader.run("table", "sink", topic, "--table", table, "--once")
    columns = ", ".join(f"{prefix}after.{name}" for name in FIRST)
    inserted = f"WHERE {prefix}op <> 'd' ORDER BY 1 DESC"
    for source, key in ((f'topics."{topic}"', "key"), (f"tables.{table}", "_decoded_key")):
        rows = reader.rows(f"SELECT {columns} FROM {source} {inserted}")
        assert rows == [FIRST, SECOND], (source, rows)
        fields = f"({key}->>'$.{prefix}id')::BIGINT AS id, {key}->>'$.{prefix}founded' AS founded"
        keys = reader.rows(f"SELECT {fields} FROM {source} {inserted}")
        assert keys == (KEYS_AS_WRITTEN if prefix and key == "key" else KEYS), (source, keys)
    assert reader.rows(f'SELECT {columns} FROM latest."{topic}"') == [FIRST]
