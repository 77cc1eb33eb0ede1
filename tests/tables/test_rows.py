"""Every record becomes exactly one row."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from loggos.client.tables.columns import INFERRED_COLUMNS_MAX, RECORD_SCHEMA, columns_of, parse_columns, with_columns
from loggos.client.tables.pointers import TableError
from loggos.client.tables.rows import RowBuilder
from tests.tables.kit import batch_of

NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


def builder(columns=""):
    return RowBuilder(with_columns(RECORD_SCHEMA, parse_columns(columns) if columns else (), 0), 0, 0, infers=not columns)


@pytest.mark.parametrize(
    ("kind", "text", "value", "misfits"),
    [
        ("int", b"-2147483648", -(2**31), [b"2147483648", b"1.5", b'"1"', b"true"]),
        ("bigint", b"9223372036854775807", 2**63 - 1, [b"9223372036854775808", b"-9223372036854775809", b"9" * 5000]),
        ("double", b"3", 3.0, [b"1e999", b"NaN", b"9" * 400]),
        ("bool", b"false", False, [b"0"]),
        ("text", b'"\\u0000<b>"', "\0<b>", [b"1", b'"\xff"', b'"\\ud800"']),
        ("decimal(4, 2)", b"12.345", Decimal("12.35"), [b"99.999", b'"NaN"', b'"-Inf"', b'"1e999999999"', b'"x"']),
        ("decimal(38,38)", b"0", Decimal(0), [b"1"]),
        ("date", b'"2026-01-02"', date(2026, 1, 2), [b'"2026-02-30"']),
        ("timestamp", b'"2026-01-02T13:00:00+01:00"', NOON, [b'"0001-01-01T00:00:00+01:00"', b"9" * 18]),
        ("timestamp", b'"2026-01-02 12:00:00"', NOON, []),
        ("timestamp", b"1767355200000", NOON, []),
        ("json", b'[1, {"b": 2}]', '[1, {"b": 2}]', [b'"\xff"', b"[" * 200_000]),
    ],
)
def test_a_value_fits_its_type_or_becomes_an_error_row(kind, text, value, misfits):
    values = [b'{"a": %s, "b": 1, "other": 2}' % each for each in (*misfits, text, b"null")]
    *errors, good, null = builder(f"a {kind}, b int").build(batch_of(values)).to_pylist()
    assert (good["a"], good["b"], good["_error"], good["_raw"]) == (value, 1, None, None)
    assert (null["a"], null["_error"]) == (None, None)
    assert [row["_raw"] for row in errors] == values[:-2]
    assert all(row["_error"] and row["a"] is None and row["b"] is None for row in errors)


def test_records_are_not_joined_or_split():
    values = [b'{"a":', b"1}", b'{"a":1}\n{"a":2}', b"", b"null", b"[]", None, b'{\n"a": 7\n}']
    rows = builder("a int").build(batch_of(values)).to_pydict()
    assert rows["a"] == [None] * 7 + [7]
    assert rows["_raw"] == [*values[:6], None, None]
    assert rows["_tombstone"] == [False] * 6 + [True, False]


def test_inference_follows_the_majority_and_adds_later_fields():
    rows = builder()
    first = rows.build(batch_of([b'{"a": "x", "b": 1}', b'{"a": 1, "b": 1, "c": null}', b'{"a": 2, "b": 1.5}']))
    assert first["a"].to_pylist() == [None, 1, 2]
    second = rows.build(batch_of([b'{"c": {}}', b'{"A": 1}', b'{"_offset": 1}', b'{"_pos": 1}']))
    assert columns_of(rows.schema) == [("a", "bigint"), ("b", "double"), ("c", "json")]
    assert second["_raw"].to_pylist() == [None, b'{"A": 1}', b'{"_offset": 1}', b'{"_pos": 1}']


@pytest.mark.parametrize("field", ["__filename", "__fragment_index", "__batch_index", "__last_in_fragment", "_copied_day"])
def test_a_field_whose_name_would_make_the_table_unreadable_gets_no_column(field):
    rows = builder()
    value = json.dumps({field: 1}).encode()
    assert rows.build(batch_of([value]))["_raw"].to_pylist() == [value]
    assert columns_of(rows.schema) == []


def test_fields_beyond_the_limit_stay_in_error_rows():
    rows = builder()
    rows.build(batch_of([b'{"f%d": 1}' % number for number in range(INFERRED_COLUMNS_MAX + 5)]))
    assert (len(columns_of(rows.schema)), rows.errors) == (INFERRED_COLUMNS_MAX, 5)


SCALARS = st.none() | st.booleans() | st.integers() | st.floats() | st.text()
OBJECTS = st.dictionaries(st.sampled_from(["a", "A", "a.b", "f0", "_raw"]) | st.text(), SCALARS | st.lists(SCALARS), max_size=3)


@given(st.lists(st.none() | st.binary() | OBJECTS.map(json.dumps).map(str.encode), min_size=1, max_size=5))
def test_inference_loses_no_field(values):
    for value, row in zip(values, builder().build(batch_of(values)).to_pylist(), strict=True):
        if row["_error"] or row["_tombstone"]:
            assert row["_raw"] == value
        else:
            assert all(row[name] is not None for name, cell in json.loads(value).items() if cell is not None)


@pytest.mark.parametrize("text", ["", "a", "a blob", "a int b int", "a int, A text", "_key text", "a decimal(39,2)", "a int,,"])
def test_invalid_columns_are_rejected(text):
    with pytest.raises(TableError):
        parse_columns(text)
