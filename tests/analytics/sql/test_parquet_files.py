"""Parquet files with different columns and types are combined without loss, or stop the query."""

import threading
from contextlib import chdir
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import combinations

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from loggos.analytics.sql.file_access.listing import Listing
from loggos.analytics.sql.parquet.fingerprints import representatives
from loggos.analytics.sql.session import SqlSession
from loggos.analytics.sql.standalone import standalone_sources
from loggos.client import SqlError

pytestmark = pytest.mark.slow
CONFLICT = "cannot be combined without loss"


@pytest.fixture
def query(tmp_path, warnings):
    """Writes one file for each select list, as 0.parquet and so on, and runs a query in their directory."""

    def run(text, *selected):
        for number, columns in enumerate(selected):
            session.table(f"COPY (SELECT {columns}) TO '{number}.parquet'")
        return [tuple(row.values()) for row in session.table(text).to_pylist()]

    with chdir(tmp_path), SqlSession(standalone_sources("", None), warn=warnings.append) as session:
        yield run


@pytest.mark.parametrize(
    "source",
    [
        "'*.parquet'",
        "read_parquet('.')",
        "read_parquet(['0.parquet', '1.parquet'])",
        "parquet_scan('?.parquet', union_by_name=true)",
        "query_table('*.parquet')",
        "query('FROM ''*.parquet''')",
    ],
)
def test_whole_amounts_in_the_first_file_do_not_round_the_others(query, warnings, source):
    assert query(f"SELECT sum(v) FROM {source}", "3 AS v", "unnest([2.5, 0.25])::DOUBLE AS v") == [(5.75,)]
    assert not warnings


NUMBERS = {
    "TINYINT": "-128",
    "UTINYINT": "255",
    "INTEGER": "16777217",
    "BIGINT": "-9007199254740993",
    "UBIGINT": "18446744073709551615",
    "FLOAT": "0.5",
    "DOUBLE": "0.1",
    "DECIMAL(4, 1)": "123.1",
    "DECIMAL(38, 0)": "9" * 38,
    "DECIMAL(38, 30)": "0." + "1" * 30,
}
LONG_NUMBERS = {"BIGINT", "UBIGINT", "DECIMAL(38, 0)", "DECIMAL(38, 30)"}


def test_any_two_numbers_keep_their_values_if_a_type_holds_both(query):
    pairs = list(combinations(NUMBERS, 2))
    query(
        "SELECT 1",
        *(", ".join(f"'{NUMBERS[pair[side]]}'::{pair[side]} AS c{n}" for n, pair in enumerate(pairs)) for side in (0, 1)),
    )
    stopped = set()
    for number, pair in enumerate(pairs):
        try:
            found = query(f"SELECT c{number}::VARCHAR FROM '*.parquet'")
        except SqlError as error:
            assert CONFLICT in str(error)
            stopped.add(frozenset(pair))
        else:
            assert [Decimal(text) for (text,) in found] == [Decimal(NUMBERS[kind]) for kind in pair]
    beside_floats = {frozenset([long, short]) for long in LONG_NUMBERS for short in ("FLOAT", "DOUBLE")}
    too_wide = {frozenset(["DECIMAL(38, 30)", other]) for other in LONG_NUMBERS - {"DECIMAL(38, 30)"}}
    assert stopped == beside_floats | too_wide | {frozenset(["DECIMAL(38, 0)", "DECIMAL(4, 1)"])}


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ("DATE '2026-01-02'", "TIMESTAMP '2026-01-02 03:04'", [datetime(2026, 1, 2), datetime(2026, 1, 2, 3, 4)]),
        ("DATE '2026-01-02'", "TIMESTAMPTZ '2026-01-02 03:00+01'", [datetime(2026, 1, 2, h, tzinfo=UTC) for h in (0, 2)]),
        ("NULL", "'007'", [None, "007"]),
        ("NULL::DOUBLE", "9007199254740993", [None, 9007199254740993]),
        ("[]", "['a']", [[], ["a"]]),
        ("[[1, NULL]]", "[[0.5::DOUBLE], NULL]", [[[1, None]], [[0.5], None]]),
        ("{'a': 1, 'b': 'x'}", "{'c': true, 'A': 0.5}", [{"a": 1, "b": "x", "c": None}, {"a": 0.5, "b": None, "c": True}]),
        ("NULL::STRUCT(a INT)", "{'b': [{'c': 1}]}", [None, {"a": None, "b": [{"c": 1}]}]),
        ("MAP {'k': 1}", "MAP {'k': 0.5}", [[("k", 1)], [("k", 0.5)]]),
    ],
)
def test_other_types_are_widened(query, first, second, expected):
    assert query("FROM '*.parquet'", f"{first} AS v", f"{second} AS v") == [(value,) for value in expected]


def test_times_keep_their_nanoseconds(query, tmp_path):
    kinds = [pa.timestamp("ms"), pa.timestamp("us", "UTC"), pa.timestamp("ns"), pa.timestamp("ns", "UTC")]
    for pair in combinations(kinds, 2):
        for number, kind in enumerate(pair):
            pq.write_table(pa.table({"v": pa.array([1], kind)}), tmp_path / f"{number}.parquet")
        expected = [({"ms": 10**6, "us": 10**3, "ns": 1}[kind.unit],) for kind in pair]
        assert query("SELECT epoch_ns(v) FROM '*.parquet'") == expected


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("1", "'007'"),
        ("'007'", "1"),
        ("true", "2"),
        ("DATE '2026-01-02'", "'2026-01-02 03:04'"),
        ("DATE '9999-12-31'", "TIMESTAMP_NS '2026-01-02 03:04:05.123456789'"),
        ("'9'::JSON", "'9'"),
        ("[1]", "1"),
        ("[{'a': 9007199254740993}]", "[{'a': 0.5::DOUBLE}]"),
    ],
)
def test_a_conflict_stops_only_a_query_that_reads_the_column(query, first, second):
    assert query("SELECT sum(n) FROM '*.parquet'", f"1 AS n, {first} AS v", f"2 AS n, {second} AS v") == [(3,)]
    for text in ("FROM '*.parquet'", "SELECT count(DISTINCT v) FROM '*.parquet'"):
        with pytest.raises(SqlError, match=rf"types of v(\.a)? {CONFLICT}.*UNION ALL BY NAME.*[01]\.parquet"):
            query(text)


def test_union_by_name_reads_numbers_beside_text_as_text(query, warnings):
    assert query("FROM read_parquet('*.parquet', union_by_name=true)", "1 AS v", "'007' AS v") == [("1",), ("007",)]
    assert "read as text" in warnings[0]


def test_columns_are_matched_by_name(query, warnings):
    assert query("FROM '*.parquet'", "1 AS a, 2 AS b", "30 AS c, 10 AS A") == [(1, 2, None), (10, None, 30)]
    assert warnings == ["the files differ in their columns, which are matched by name: c is NULL for 0.parquet"]


def test_names_that_differ_in_the_case_of_another_alphabet_are_two_columns(query):
    selected = [f'{n} AS "Σ", 2 AS "σ", {{"Δ": {n}, "δ": 4}} AS s' for n in (1, 0.5)]
    assert query("FROM '*.parquet'", *selected) == [(n, 2, {"Δ": n, "δ": 4}) for n in (1, 0.5)]


def test_members_that_differ_only_in_case_are_not_swapped(query, tmp_path):
    pq.write_table(pa.table({"s": [{"id": 1, "ID": 2}], "id": [3]}), tmp_path / "0.parquet")
    pq.write_table(pa.table({"s": [{"id": 0.5, "ID": 2}], "ID": [4]}), tmp_path / "1.parquet")
    assert query("SELECT s.id, id FROM '*.parquet'") == [(1, 3), (0.5, 4)]
    pq.write_table(pa.table({"s": [{"ID": 2, "id": 1}]}), tmp_path / "1.parquet")
    with pytest.raises(SqlError, match=r"0.parquet has s.id and s.ID, but 1.parquet has s.ID and s.id"):
        query("FROM '*.parquet'")


def test_durations_in_different_units_stop_a_query_that_reads_them(query, tmp_path):
    for number, unit in enumerate(["ns", "ns", "us"]):
        pq.write_table(pa.table({"n": [1], "wait": pa.array([5], pa.duration(unit))}), tmp_path / f"{number}.parquet")
    assert query("SELECT sum(wait) FROM '[01].parquet'") == [(10,)]
    assert query("SELECT sum(n) FROM '*.parquet'") == [(3,)]
    with pytest.raises(SqlError, match=rf"wait {CONFLICT}.*duration\[us\] in 2.parquet.*duration\[ns\] in 0.parquet"):
        query("SELECT sum(wait) FROM '*.parquet'")


def test_ordinality_needs_equal_files(query):
    text = "FROM read_parquet('*.parquet') WITH ORDINALITY"
    assert query(text, "5 AS n", "6 AS n") == [(5, 1), (6, 2)]
    with pytest.raises(SqlError, match="row_number"):
        query(text, "5 AS n", "0.5 AS n")


def test_a_view_finds_later_files(query):
    assert query("CREATE VIEW v AS FROM '*.parquet'; FROM v", "1 AS n") == [(1,)]
    assert query("FROM v", "1 AS n", "0.5 AS n") == [(1,), (0.5,)]


@pytest.mark.parametrize("second", ["2", "2.5"])
def test_virtual_columns_and_aliases(query, second):
    selected = "SELECT filename, file_index, file_row_number FROM '*.parquet' t WHERE t.n > 1"
    assert query(selected, "1 AS n", f"{second} AS n") == [("1.parquet", 1, 0)]
    assert query("FROM read_parquet('*.parquet', filename='f', file_row_number=true) SELECT f, file_row_number LIMIT 1") == [
        ("0.parquet", 0)
    ]
    assert query("""SELECT "0".n FROM '0.parquet' JOIN '*.parquet' USING (n)""") == [(1,)]


def test_equal_files_keep_the_virtual_columns_out_of_a_star(query):
    assert query("SELECT *, filename FROM '*.parquet'", "1 AS n", "2 AS n") == [(1, "0.parquet"), (2, "1.parquet")]


@pytest.mark.parametrize("create", ["CREATE VIEW v AS FROM read_parquet('out'); ", ""])
def test_a_condition_on_a_partition_skips_the_other_files(query, tmp_path, create):
    query("COPY (SELECT range AS n, DATE '2026-01-01' + n::INT AS day FROM range(3)) TO 'out' (FORMAT parquet, PARTITION_BY day)")
    selected = f"""SELECT n, day FROM {"v" if create else "read_parquet('out')"} WHERE day = '2026-01-02'"""
    assert query(create + selected) == [(1, date(2026, 1, 2))]
    assert "1/3" in str(query(f"EXPLAIN ANALYZE {selected}"))


def test_a_decimal_that_duckdb_rounds_is_reported(query, warnings, tmp_path):
    pq.write_table(pa.table({"v": pa.array([10**45 + 1], pa.decimal256(50))}), tmp_path / "0.parquet")
    query("FROM '0.parquet'")
    assert "over 38 digits" in warnings[0]


def test_duckdb_parses_one_footer_for_each_schema(tmp_path):
    wide = {f"column_{number}": [number] for number in range(300)}  # Its footer is longer than the first read.
    tables = {
        "a": pa.table({"v": [1]}),
        "a_longer": pa.table({"v": range(1000)}).replace_schema_metadata({"rows": "1000"}),
        "renamed": pa.table({"w": [1]}),
        "seconds": pa.table({"v": pa.array([1], pa.duration("s"))}),
        "seconds_too": pa.table({"v": pa.array([2, 3], pa.duration("s"))}),
        "millis": pa.table({"v": pa.array([1], pa.duration("ms"))}),
        "wide": pa.table(wide | {"last": [{"t": datetime(2026, 1, 2, tzinfo=UTC)}]}),
        "wide_too": pa.table(wide | {"last": [{"t": datetime(2027, 1, 2, tzinfo=UTC)}]}),
        "wide_naive": pa.table(wide | {"last": [{"t": datetime(2026, 1, 2)}]}),
    }
    for name, table in tables.items():
        pq.write_table(table, tmp_path / name)
    damaged = {"short": b"PAR1", "no_thrift": b"PAR1\xff\xff\x02\0\0\0PAR1", "too_long": b"PAR1\xff\xff\xff\x7fPAR1"}
    for name, content in damaged.items():
        (tmp_path / name).write_bytes(content)
    with chdir(tmp_path), duckdb.connect() as database:
        listing = Listing(database, standalone_sources("", None), print, is_confined=False)
        found = representatives(listing, [*tables, *damaged], threading.Event())
    assert {path: other for path, other in found.items() if path != other} == {
        "a_longer": "a",
        "seconds_too": "seconds",
        "wide_too": "wide",
    }


def test_a_file_in_an_excluded_folder_counts_if_its_own_column_matches(query, tmp_path):
    for folder, columns in {"day=1": {"n": [1]}, "day=2": {"n": [2], "day": [1]}}.items():
        (tmp_path / folder).mkdir()
        pq.write_table(pa.table(columns), tmp_path / folder / "0.parquet")
    assert query("SELECT sum(n) FROM '*/*.parquet' WHERE day = 1") == [(3,)]


MACRO = "CREATE MACRO m(path) AS TABLE FROM read_parquet(path{}); FROM m('*.parquet')"


@pytest.mark.parametrize(
    ("text", "second", "reason"),
    [
        (MACRO.format(""), "2.5::DOUBLE AS v", "v is INTEGER in 0.parquet, but DOUBLE in 1.parquet"),
        (MACRO.format(", union_by_name=true"), "'x' AS v", "but VARCHAR in 1.parquet"),
        (MACRO.format(""), "2 AS v, 3 AS w", "1.parquet has the column w, which 0.parquet lacks"),
        ("PREPARE p AS FROM read_parquet(?); EXECUTE p(['0.parquet', '1.parquet'])", "2.5 AS v", "but DECIMAL"),
    ],
)
def test_a_path_that_is_a_parameter_stops_the_query_if_duckdb_would_lose_values(query, text, second, reason):
    with pytest.raises(SqlError, match=f"^[^:]*{reason}.*single quotes"):
        query(text, "1 AS v", second)


@pytest.mark.parametrize(
    ("options", "second", "rows"),
    [("", "2::BIGINT AS v", [(1,), (2,)]), (", union_by_name=true", "2 AS w", [(1, None), (None, 2)])],
)
def test_a_macro_reads_files_that_duckdb_combines_without_loss(query, warnings, options, second, rows):
    assert query(MACRO.format(options), "1 AS v", second) == rows
    assert not warnings


def test_a_macro_stops_if_a_folder_would_replace_other_values(query, tmp_path):
    (tmp_path / "day=1").mkdir()
    query("CREATE MACRO m(path) AS TABLE FROM read_parquet(path); COPY (SELECT 1 AS day) TO 'day=1/0.parquet'")
    assert query("FROM m('*/*.parquet')") == [(1,)]
    with pytest.raises(SqlError, match="differs from the folder"):
        query("COPY (SELECT 2 AS day) TO 'day=1/1.parquet'; FROM m('*/*.parquet')")


@pytest.mark.parametrize("format", ["parquet", "json", "csv"])
@pytest.mark.parametrize("source", ["'*/*.{}'", "'p=1/a\\b[1].{}'"])
def test_a_local_name_may_have_a_backslash_and_a_bracket(query, tmp_path, format, source):
    (tmp_path / "p=1").mkdir()
    query(f"COPY (SELECT 5 AS n) TO 'plain.{format}'")
    name = f"p=1/a\\b[1].{format}"
    (tmp_path / f"plain.{format}").rename(tmp_path / name)
    assert query(f"SELECT n, p, filename FROM {source.format(format)}") == [(5, 1, name)]
