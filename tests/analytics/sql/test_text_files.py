"""CSV and JSON files as people save them."""

import gzip
import json
import os
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import combinations

import pytest

from loggos.analytics.sql.session import SqlSession
from loggos.analytics.sql.standalone import standalone_sources
from loggos.base.tabular.row_dicts import GROUP_LINES, CsvOptions, RecordReader
from loggos.client import SqlError
from tests.analytics.sql.records import write

pytestmark = pytest.mark.slow
SHEET = "Sales;;;\r\n;;;\r\nday;zip;city;amount\r\n01.02.2026;01067;Köln;1.234,5\r\n;;;\r\n03.02.2026;50667;Ulm;2\r\n"
SHEET_ROWS = [(date(2026, 2, 1), "01067", "Köln", 1234.5), (date(2026, 2, 3), "50667", "Ulm", 2)]
BEYOND_SAMPLE = 25_000


def tuples(table):
    return [tuple(row.values()) for row in table.to_pylist()]


@pytest.fixture
def query(tmp_path, warnings):
    """Writes files (`a_csv` is a.csv), and runs a query in which @ is their directory."""

    def run(text, parameters=None, **files):
        for name, content in files.items():
            (tmp_path / name.replace("_", ".")).write_bytes(content.encode() if isinstance(content, str) else content)
        return tuples(session.table(text.replace("@", f"{tmp_path}/"), parameters))

    with SqlSession(standalone_sources("", None), warn=warnings.append) as session:
        yield run


@pytest.mark.parametrize("content", [SHEET.encode("utf-8-sig"), gzip.compress(SHEET.encode("utf-16"))], ids=["bom", "gzip"])
def test_a_spreadsheets_export(query, warnings, content):
    assert query("SELECT a.* FROM '@a.csv'", a_csv=content) == SHEET_ROWS
    assert "title" in warnings[0] and "--format" not in "".join(warnings)


def test_another_encoding_must_be_named(query):
    with pytest.raises(SqlError, match="encoding='cp1252'"):
        query("FROM '@a.csv'", a_csv=SHEET.encode("cp1252"))
    assert query("FROM read_csv('@a.csv', encoding='cp1252')") == SHEET_ROWS
    for source in ("'@a.csv'", "read_csv('@a.csv', all_varchar=true)", "read_json('@a.csv')"):
        with pytest.raises(SqlError, match="line 1 has a zero byte"):
            query(f"FROM {source}", a_csv='{"a": 1}\n'.encode("utf-16-le"))


@pytest.mark.full
def test_a_long_file_has_the_rows_of_a_job(query):
    odd = ['"x\ny",z\n', ",\n", '"",""\n', 'a"b, "c"\n', "a,b,,\n", '"a""b",\r\n\n']
    text = "p,q\n" + "".join("u,v\n" * (GROUP_LINES + 1) + line for line in odd)  # among numbers, text would be a heading
    blocks = RecordReader(iter(text.splitlines(True)), "", CsvOptions(), 1000, print).blocks()
    assert query("FROM '@a.csv'", a_csv=text) == [(row["p"] or None, row["q"] or None) for block in blocks for row in block]
    with pytest.raises(SqlError, match=f"line {len(text.splitlines()) + 1} has 3 fields"):
        query("SELECT count(*) FROM '@a.csv'", a_csv=text + "1,2,3\n")


def test_cells_keep_their_values(query):
    columns = [
        {"01/02/2026": date(2026, 1, 2), "1/13/2026": date(2026, 1, 13)},
        {"01/02/2026 1:05 PM": datetime(2026, 2, 1, 13, 5), "13/01/2026": datetime(2026, 1, 13)},
        {"5-Jan-26": date(2026, 1, 5), "March 3, 2026": date(2026, 3, 3)},
        {"2026-01-02T03:00:00+01:00": datetime(2026, 1, 2, 2, tzinfo=UTC), "": None},
        {"9007199254740993": 9007199254740993, "0.5": Decimal("0.5")},
        {"0.30000000000000004": 0.1 + 0.2, "1e-300": 1e-300},
        {"1,234.5": 1234.5, "1,000": 1000},
        {"TRUE": True, "false": False},
        *({cell: cell, "": None} for cell in ("007", "NO", "+4930123456", "192.168.100.200", "1.2.10", "2026-02-30")),
    ]
    lines = [[f"c{number}" for number in range(len(columns))], *zip(*columns, strict=True)]
    rows = query("FROM '@a.tsv'", a_tsv="\n".join(map("\t".join, lines)))
    assert rows == list(zip(*map(dict.values, columns), strict=True))


@pytest.mark.parametrize(
    "call", ["read_csv('@a.csv'", "read_csv('@a.csv', header=true, columns={'d': 'DATE'}", "read_json('@a.json'"]
)
def test_day_and_month_are_not_guessed(query, call):
    with pytest.raises(SqlError, match=r"01-02-2026.*dateformat"):
        query(f"SELECT d FROM {call})", a_csv="d\n01-02-2026\n", a_json='{"d": "01-02-2026"}')
    assert query(f"SELECT d FROM {call}, dateformat='%m-%d-%Y')") == [(date(2026, 1, 2),)]


def test_unclear_cells_can_be_read_as_text(query):
    with pytest.raises(SqlError, match=r"day and month|decimal mark"):
        query("FROM '@a.csv'", a_csv="d;n\n01/02/2026;1,234\n")
    assert query("FROM read_csv('@a.csv', all_varchar=true)") == [("01/02/2026", "1,234")]
    assert query("SELECT n FROM read_csv('@a.csv', decimal_separator=',')") == [(1.234,)]


@pytest.mark.parametrize("day", ["01-02-24", "2/1/2026", "01.02.2026", "1 Feb 2026"])
def test_other_dates_in_json_are_reported(query, warnings, day):
    assert query("SELECT o.d FROM '@a.json'", a_json=json.dumps({"o": {"d": day}})) == [(day,)]
    assert "dateformat" in warnings[0]


def test_a_type_changes_late(query):
    files = {"a_csv": "n\n" + "1\n" * BEYOND_SAMPLE + "0.5\n", "a_json": "\ufeff" + '{"n": 1}\n' * BEYOND_SAMPLE + '{"n": 0.5}'}
    for source in ("'@a.csv'", "read_csv('@a.csv', comment='#')", "'@a.json'"):
        assert query(f"SELECT sum(n) FROM {source}", **files) == [(BEYOND_SAMPLE + 0.5,)]


def test_each_file_has_its_own_columns_and_spelling(query):
    files = {"a_csv": "d,n\n01/13/2026,1.5\n", "b_csv": "N;x;d\n2,5;y;13/02/2026\n", "c_csv": ""}
    assert query("FROM '@*.csv'", **files) == [(date(2026, 1, 13), 1.5, None), (date(2026, 2, 13), 2.5, "y")]
    assert query("SELECT n, x FROM '@*.json'", a_json='{"n": 1}', b_json='{"x": 2, "n": 0.5}') == [(1, None), (0.5, 2)]


def test_options_are_respected(query):
    assert query("SELECT column1 FROM read_csv('@a.csv', header=false)", a_csv="a,b\n007,NA\n") == [("b",), ("NA",)]
    assert query("FROM read_csv('@a.csv', types={'a': 'INT'}, nullstr='NA')") == [(7, None)]
    assert query("FROM read_csv('@a.csv', sep := ';')") == [("007,NA",)]
    assert query("SELECT y FROM read_csv('@a.csv', skip=1, header=false, names=['x', 'y'])") == [("NA",)]


def test_parameters_views_joins_partitions_and_copy(query, tmp_path):
    assert query("SELECT n + ? FROM read_csv(?) WHERE n < ?", [1, f"{tmp_path}/a.csv", 5], a_csv="n\n1\n") == [(2,)]
    query("CREATE VIEW v AS FROM '@a.csv'; CREATE TABLE t (n INT); COPY t FROM '@a.csv'")
    assert query("SELECT x.n + y.n + t.n FROM v x, v y, t", a_csv="n\n0.25\n") == [(1.5,)]
    query("COPY (SELECT n, 2026 AS y FROM '@a.csv') TO '@out' (FORMAT csv, PARTITION_BY y)")
    assert query("SELECT n, y, parse_filename(filename) FROM '@out/*/*.csv'") == [(0.25, 2026, "data_0.csv")]


def test_a_pipe(query):
    reading, writing = os.pipe()
    with open(reading, "rb"):
        with open(writing, "wb") as pipe:
            pipe.write(SHEET.encode())
        assert query(f"FROM read_csv('/dev/fd/{reading}')") == SHEET_ROWS


@pytest.mark.process
def test_a_file_joins_a_topic(servers, rows, tmp_path):
    (tmp_path / "a.csv").write_bytes(SHEET.encode())
    write(servers, "parcels", [{"zip": "01067", "kg": 2}])
    assert rows("SELECT city, kg * ? FROM topics.parcels JOIN read_csv(?) USING (zip)", [2, f"{tmp_path}/a.csv"]) == [("Köln", 4)]


@pytest.mark.process
def test_the_clusters_files_in_a_confined_session(live, client):
    client.fs.pipe({"/saved/a.csv": SHEET.encode("utf-16"), "/saved/a.json": '[{"n": 1}]'.encode("utf-16")})
    with SqlSession(standalone_sources(live.hosts, None), confined_to_bytes=256 << 20) as session:
        assert tuples(session.table("FROM 'loggos:///saved/*.csv'")) == SHEET_ROWS
        assert tuples(session.table("SELECT n, filename FROM 'loggos:///saved/a.json'")) == [(1, "loggos:///saved/a.json")]


@pytest.mark.parametrize("text", ["1,a\n2,b\n", "1,1\n2,3\n", "a;2026-01-02\nb;2026-01-03\n", "a,true,\nb,false,1\n", "5\n6\n"])
def test_a_first_row_that_looks_like_data_is_a_question(query, text):
    with pytest.raises(SqlError, match=r"looks like data.*header=false.*header=true"):
        query("SELECT count(*) FROM '@a.csv'", a_csv=text)
    assert query("SELECT count(column0) FROM read_csv('@a.csv', header=false)") == [(2,)]
    assert query("SELECT count(*) FROM read_csv('@a.csv', header=true)") == [(1,)]
    assert query("SELECT count(*) FROM read_csv('@a.csv', comment='#')") == [(2,)]


def test_years_are_a_header(query):
    assert query("""SELECT "2026" FROM '@a.csv'""", a_csv="city,2025,2026\nUlm,1,2\n") == [(2,)]


@pytest.mark.parametrize("options", ["", "(FORMAT csv, HEADER, DELIMITER ',')", "WITH DELIMITER AS ',' CSV HEADER"])
def test_copy_does_not_guess_day_and_month(query, options):
    copy = f"CREATE OR REPLACE TABLE t (n INT, d DATE); COPY t (d, n) FROM '@a.csv' {options}; SELECT min(d) FROM t"
    with pytest.raises(SqlError, match="day and month"):
        query(copy, a_csv="day,n\n01/02/2026,1\n")
    assert query("COPY t (d, n) FROM '@a.csv' (DATEFORMAT '%m/%d/%Y'); FROM t") == [(1, date(2026, 1, 2))]
    assert query(copy, a_csv="day,n\n01/02/2026,1\n01/13/2026,2\n") == [(date(2026, 1, 2),)]


@pytest.mark.parametrize("text", ["FROM query('SELECT d FROM ' || '''@a.csv''')", "SELECT d FROM query_table('@a.csv')"])
def test_a_query_in_a_string_does_not_guess_day_and_month(query, text):
    with pytest.raises(SqlError, match="day and month"):
        query(text, a_csv="d\n01/02/2026\n")
    assert query(text, a_csv="d\n01/13/2026\n") == [(date(2026, 1, 13),)]


def test_a_mixed_field_in_json_gives_the_right_answer_or_stops(query, warnings, tmp_path):
    text = "\n".join(json.dumps({"k": k, "v": v, "o": {"w": v, "k": k}, "l": [v]}) for k, v in enumerate([9, 10, "n/a"]))
    assert query("SELECT count(v), max(o.k), max(v->>'$') FROM '@a.json'", a_json=text) == [(3, 2, "n/a")]
    assert query("SELECT v FROM '@a.json'") == [("9",), ("10",), ('"n/a"',)]
    for field in ("v", "o.w", "o['w']", "l[1]"):
        assert query(f"SELECT max({field}) FROM '@a.json' WHERE k < 2") == [(10,)]
        with pytest.raises(SqlError, match=r"at record 3.*WHERE"):
            query(f"SELECT max({field}) FROM '@a.json'")
    for unnamed in ("SELECT max(#2) FROM '@a.json'", "SELECT max(y) FROM '@a.json' t(x, y)"):
        with pytest.raises(SqlError, match="at record 3"):
            query(unnamed)
    assert not warnings
    with SqlSession(standalone_sources("", None), warn=warnings.append, allow_misfits=True) as session:
        assert tuples(session.table(f"SELECT max(v) FROM '{tmp_path}/a.json'")) == [(10,)]
    assert "NULL in 1 " in warnings[0]


def test_long_integers_in_json_keep_their_digits(query):
    """DuckDB's issues 17135 and 25828."""
    record = {"n": 10**22 + 1, "l": [2**53 + 1, 0.1], "m": {f"k{i}": 2**53 + 1 if i else 1.5 for i in range(200)}}
    expected = [(10**22 + 1, [2**53 + 1, Decimal("0.1")], 2**53 + 1)]
    assert query("SELECT n, l, m['k1'] FROM '@a.json'", a_json=json.dumps(record)) == expected
    with pytest.raises(SqlError, match="digits"):
        query("SELECT sum(n) FROM '@a.json'", a_json=json.dumps({"n": 10**40 + 1}))


def test_a_preview_reads_only_the_first_rows(query):
    assert query("FROM '@a.csv' LIMIT 1", a_csv="a,b\n" + "1,2\n" * 2 * BEYOND_SAMPLE + "1,2,3\n") == [(1, 2)]
    late = "d\n" + "01/02/2026\n" * BEYOND_SAMPLE + "01/13/2026\n"
    assert query("FROM '@a.csv' LIMIT 1", a_csv=late) == [(date(2026, 1, 2),)]


def test_duckdb_reads_a_regular_file_as_the_reader_of_jobs_does(query):
    cells = ["", "1", "007", "0.5", "1.234", "9007199254740993", "2024-02-29", "2026-02-29", "2026-01-02 03:04:05", "x y", "no"]
    pairs = list(combinations([*cells, "true", '"a,""b"', '"2"', " 3", "1e-5"], 2))
    pairs.remove(("9007199254740993", "1e-5"))  # No type holds both.
    text = "".join(",".join(row) + "\r\n" for row in [[f"c{n}" for n in range(len(pairs))], *zip(*pairs, strict=True)])
    assert repr(query("FROM '@a.csv'", a_csv=text)) == repr(query("FROM '@b.csv'", b_csv=text.encode("utf-16")))
    assert "arrow" not in str(query("EXPLAIN SELECT c1 FROM '@a.csv'")).lower()


@pytest.mark.parametrize(
    ("row", "option", "cell"),
    [("x,1\n# note", "comment='#'", "x"), ("'x,y',1", "quote=''''", "x,y"), (r'"x\"y",1', "escape='\\'", 'x"y')],
)
def test_dialects_that_only_duckdb_knows_must_be_named(query, row, option, cell):
    with pytest.raises(SqlError, match=r"a\.csv:.*(fields|quote)"):
        query("FROM '@a.csv'", a_csv=f"a,b\n{row}\nz,2\n")
    assert query(f"FROM read_csv('@a.csv', {option})") == [(cell, 1), ("z", 2)]


@pytest.mark.parametrize("selected", ["*", "#1", "d.*", "unnest(d)", "max(COLUMNS('.'))", "DISTINCT ON (1) *"])
def test_a_column_is_typed_however_it_is_read(query, selected):
    assert query(f"SELECT {selected} FROM '@d.csv'", d_csv="day\n13/01/2026\n") == [(date(2026, 1, 13),)]
    assert query("SELECT count(*) FROM '@d.csv'", d_csv="d,n\n\n01/02/2026,1\n\n") == [(1,)]


def test_json_keeps_long_fractions_and_keys_that_differ_in_case(query):
    text = '[{"x": 0.12345678901234567890123, "id": 10000000000000000000001, "ID": 2,}]'
    assert query("FROM '@a.json'", a_json=text) == [(Decimal("0.12345678901234567890123"), 10**22 + 1, 2)]


def test_a_query_stops_if_another_file_spells_its_key_in_another_case(query):
    files = {"a_json": '{"amount": 5}', "b_json": '{"Amount": 7}'}
    with pytest.raises(SqlError, match="does not include the key Amount"):
        query("SELECT sum(amount) FROM '@*.json'", **files)
    assert query("SELECT sum(coalesce(amount, value_Amount)) FROM '@*.json'", **files) == [(12,)]


def test_a_mixed_field_stops_a_query_that_does_not_name_it(query):
    with pytest.raises(SqlError, match="record 1 of file 2"):
        query("SELECT max(t) FROM '@*.json' t", a_json='{"v": 9} {"v": 10}', b_json='{"v": "x"}')


def test_times_in_json_are_typed_if_all_texts_fit(query):
    record = {"d": "2026-02-01", "o": {"l": ["2026-02-01 03:00:00"]}, "z": "2026-02-01T03:00:00+01:00", "e": "13-02-2026"}
    row = (date(2026, 2, 1), {"l": [datetime(2026, 2, 1, 3)]}, datetime(2026, 2, 1, 2, tzinfo=UTC), date(2026, 2, 13))
    assert query("FROM '@a.json'", a_json=json.dumps([record, None])) == [row, (None,) * 4]
    late = '{"d": "2026-02-01"}\n' * BEYOND_SAMPLE + '{"d": "x"}'
    assert query("SELECT count(DISTINCT d) FROM '@a.json'", a_json=late) == [(2,)]
    with pytest.raises(SqlError, match="'2026-02-01' and 'x'"):
        query("SELECT max(d) FROM '@a.json'")


def test_a_mixed_field_is_neither_stored_nor_sorted_as_text(query):
    with pytest.raises(SqlError, match="record 2"):
        query("CREATE TABLE t AS FROM '@a.json'", a_json='{"v": 9} {"v": "x"}')
    for clause in ("ORDER BY 1", "ORDER BY w", "ORDER BY ALL", "GROUP BY ALL"):
        with pytest.raises(SqlError, match="record 2"):
            query(f"SELECT v AS w FROM '@a.json' {clause}")


def test_json_without_fields(query):
    assert query("SELECT sum(json) FROM '@a.json'", a_json="[1, 2]") == [(3,)]
    assert query("FROM '@a.json'", a_json="[]") == []


@pytest.mark.parametrize(
    ("text", "options", "rows"),
    [("a,,\nb,1,2\n", "", [("a", None, None), ("b", 1, 2)]), ("# c\n1,2\n3,4\n", ", skip=1", [(1, 2), (3, 4)])],
)
def test_the_start_of_a_file_without_a_header(query, text, options, rows):
    with pytest.raises(SqlError, match=r"title|looks like data"):
        query("FROM '@a.csv'", a_csv=text)
    assert query(f"FROM read_csv('@a.csv', header=false{options})") == rows
