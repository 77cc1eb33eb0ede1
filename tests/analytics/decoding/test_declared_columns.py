"""Declared columns: their syntax, the fields that they match, the values that they take, and their warnings."""

from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from loggos.analytics.decoding.checks import ColumnChecks
from loggos.analytics.decoding.columns import Column, ColumnError, format_columns, parse_columns
from tests.analytics.decoding.json_texts import field_a, records

NOON = datetime(2026, 1, 2, 12, tzinfo=UTC)


def warnings(declaration, *batches):
    checks = ColumnChecks()
    for batch in batches:
        checks.convert(batch, *parse_columns(declaration))
    return checks.warnings()


def test_a_declaration_has_paths_and_units():
    columns = parse_columns('id LONG FROM after."a.""b", "the price" numeric(9, 2), from timestamptz(µs)')
    assert columns == [
        Column("id", "bigint", ("after", 'a."b')),
        Column("the price", "decimal(9,2)"),
        Column("from", "timestamp", unit="us"),
    ]
    assert parse_columns(format_columns(columns)) == columns


@pytest.mark.parametrize("text", ["", "a blob", "a int, A text", "a decimal(39,2)", "a int(s)", "a time(days)", "a int from"])
def test_an_invalid_declaration_is_rejected(text):
    with pytest.raises(ColumnError):
        parse_columns(text)


@pytest.mark.parametrize(
    ("declared", "expected", "fitting", "misfitting"),
    [
        ("int", 100, "100 100.0 1e2", '2147483648 1.5 "1" true NaN 1e999999999'),
        ("double", 2.0**53, "9007199254740993", '1e999 "1"'),
        ("text", "é", '"\\u00e9"', '1 "\\ud800" []'),
        ("decimal(4,2)", Decimal("12.35"), '12.35 12.345 "12.35"', '99.999 "NaN" "x" "1e999999999"'),
        ("date", NOON.date(), '"2026-01-02"', '20455 "2026-02-30"'),
        ("date(days)", date(1969, 12, 31), '-1 "1969-12-31"', "1767355200"),
        ("timestamp", NOON, '1767355200000 "2026-01-02T13:00:00+01:00" "2026-01-02T12:00:00"', "1767355200000000"),
        ("timestamp(s)", NOON.replace(microsecond=100_000), "1767355200.1", "1767355200000 NaN"),
        ("timestamp(us)", NOON, "1767355200000000", '"noon"'),
        ("timestamp(ns)", NOON, '1767355200000000999 "2026-01-02T12:00:00.000000999Z"', "{}"),
        ("time(us)", time(12), '43200000000 "12:00:00" "13:00:00+01:00"', "-1 86400000000"),
        ("time(ns)", time.max, '86399999999999 "23:59:59.999999999"', '"24:00:00"'),
    ],
)
def test_a_value_fits_or_is_kept_as_a_misfit(declared, expected, fitting, misfitting):
    (column,) = parse_columns(f"a {declared}")
    for text in fitting.split():
        assert ColumnChecks().convert(field_a([text, "null"]), column).array.to_pylist() == [expected, None]
        cells, misfits = ColumnChecks().convert(field_a([text, *misfitting.split()]), column)
        assert cells.drop_null().to_pylist() == [expected]
        assert [misfit.original for misfit in misfits] == misfitting.split()


def test_a_name_matches_exactly_then_without_case_then_as_a_path():
    batch = records({"A.B": 0, "a.b": 1}, {"A.B": 2, "a": {"b": 0}}, {"A": {"B": 3}}, {"a": 4})
    assert ColumnChecks().convert(batch, Column("a.b", "int")).array.to_pylist() == [1, 2, 3, None]
    assert ColumnChecks().convert(batch, Column("a.b", "int", inferred=True)).array.to_pylist() == [1, None, None, None]
    assert ColumnChecks().convert(batch, Column("n", "int", ("a", "b"))).array.to_pylist() == [None, 0, None, None]


def test_a_column_that_matches_nothing_is_reported_with_near_names():
    batch = records({"after": {"orderId": 1}})
    assert "did you mean after.orderId?" in warnings("order_id int", batch)[0]
    assert not warnings("order_id int", batch, records({"order_id": None}), batch)
    assert not warnings("order_id int", records(None), records())


@pytest.mark.parametrize(
    ("declared", "usual", "odd"),
    [
        ("timestamp", [1767355200000, -(10**12), 253402300799000], 1767355200),
        ("timestamp(ns)", [1767355200 * 10**9], 1767355200 * 10**6),
        ("date(ms)", [1767355200000], 20455),
        ("date(days)", [3, 20455], 2026001),
        ("time(us)", [1_000_000, 43_200_000_000], 43_200_000),
    ],
)
def test_a_time_that_is_implausible_in_its_unit_is_reported(declared, usual, odd):
    assert not warnings(f"a {declared}", *(field_a([0, each]) for each in usual))
    assert f"{odd} at partition 0, offset 1" in warnings(f"a {declared}", field_a([0, odd]))[0]
