"""DuckDB reads a regular CSV or JSON file itself. Its types, values, warnings and errors must be those of the careful reader."""

import gzip
import json
import os
import re
import subprocess
import sys
from contextlib import chdir
from itertools import combinations_with_replacement, product

import pytest

from loggos.analytics.sql.session import SqlSession
from loggos.analytics.sql.standalone import standalone_sources
from loggos.analytics.sql.text_files.chunks import CHUNK_BYTES
from loggos.analytics.sql.text_files.column_uses import Use, Uses
from loggos.analytics.sql.text_files.csv_files import Layout
from loggos.analytics.sql.text_files.regular_csv import regular_types
from loggos.analytics.sql.text_files.regular_json import regular_columns
from loggos.base.tabular.row_dicts import CsvOptions
from loggos.cli.sql_output import Output, run_and_print
from loggos.client import SqlError

pytestmark = pytest.mark.slow
CAREFUL = {"json": "ignore_errors=false", "csv": "nullstr=''"}  # defaults, but any such option rules out DuckDB's reader
NUMBERS = [
    *("0", "-0", "7", "999999999999999", "9007199254740993", "8999999999999999999", "9223372036854775808", "1.0", "-0.0", "0.1"),
    *("1234567890.12345", "0.30000000000000004", "0.12345678901234567", "1e5", "1.5E-99", "1e999", "NaN", "null"),
    *("0.10000000000000001", "1.2345678901234568e-05", "9007199254740993.0", "1.0000000000000000000000"),
]
TEXTS = [
    *('""', '"007"', '"7.25"', '"tea"', '"c17"', '"Jan-26"', '"\\u20ac5"', '"\\u0035"', '"５"', '"K\\u00f6ln \\"x\\" \\/"'),
    *('"\\ud83d\\ude00"', '"a\\u0000b"', '"2026-01-02"', '"2026-02-30"', '"2026/01/02"', '"01-02-2026"', '"13/01/2026"'),
    *('"10.0.0.1"', '"1.2.2026"', '"1 M\\u00e4rz 2026"'),
    *('"Köln"', '"12:30:00"', '"2026-01-02 03:04:05.5"', '"2026-01-02T03:04:05Z"', '"2026-01-02T03:04:05.1234567+01:00"'),
    "null",
]
NESTED = [
    *("[]", "[1, null]", "[1.5]", "[[1], []]", '["2026-01-02"]', '[{"x": 1}, {"y": "b"}]', "{}", '{"x": 1}'),
    *('{"y": true, "x": 2}', '{"X": 1}', '{"x": 1, "x": 2}', '{"x": {"y": [null]}}', '{"x": "1"}', "true", "1", '"a"', "null"),
]
JSON_LINES = [
    *('{"n": 1.5, "s": "a"}', '{"n": "1", "s": "a"}', '{"n": 1, "s": 2}', '{"n": 9223372036854775808}', '{"n": 01}', '{"N": 1}'),
    *('{"n": 1, "n": 2}', '{"s": "a", "n": 1}', '{"n": 1, "new": 2}', '{"\\u006e": 1}', '{"": 1}', '{"né": 1}', '{"n": 1,}'),
    *('{"n": 1 "s": "a"}', '{, "n": 1}', '{"n": 1', '{"n": 1} {"n": 2}', '{"n":\n1}', "[1]", "null", "{}", "", '{"n": 1}\r'),
    *('{"s": "\\ud800"}', '{"s": "\\x"}', '{"s": "\udcff"}', '{"s": "5"}', '{"other": nan}', '{"other": [1 2]}'),
    *('\ufeff{"n": 1}', '{"other": {"a": [{"n": "x"}]}}'),
]
CSV_LINES = [
    *("1.5,a,x", "007,a,x", "9007199254740993,a,x", "n/a,a,x", '"1","a""b",x', "1,a", "1,a,x,y", "1,a,x,", ",,", "", "1,a,x\r"),
    *("n,s,other", "# note,,", "3,Grand total,", '1,"a\nb",x', '1,a"b,x', "1,\udcff,x", "1,a\0,x", "\ufeff1,a,x", " 1,a,x"),
]
CSV_CELLS = [
    *("", "7", "007", "2.5", "1e5", '"1,5"', "NaN", "-inf", "true", "No", "2026-01-02", "2026-01-02T03:04:05Z", "1 May 2026"),
    *("Jan-26", "3:05 PM", "5 kg", "$5", "EUR 5", "USD5", "Q1", "c17", "tea", "Köln", "n/a", "Product 12", "Total"),
]
LONG = "x" * 1_000  # in a column that no query reads, so that few rows fill several chunks


@pytest.fixture(scope="module")
def warnings():
    return []


@pytest.fixture(scope="module")
def session(warnings):
    with SqlSession(standalone_sources("", None), warn=warnings.append) as opened:
        yield opened


@pytest.fixture
def compare(session, warnings, tmp_path):
    """Writes files, runs a query in which F stands for them in both ways, and returns whether DuckDB has read them itself."""

    def outcome(query):
        warnings.clear()
        try:
            with session.run(query) as result:
                return result.columns, result.types, list(result.text_rows()), sorted(warnings)
        except SqlError as error:
            return "malformed" if "Malformed JSON" in str(error) else str(error)

    def run(format, query, *contents, suffix=""):
        for number, content in enumerate(contents):
            data = content.encode(errors="surrogateescape")
            (tmp_path / f"{number}.{format}{suffix}").write_bytes(gzip.compress(data, 1) if suffix else data)
        call = f"read_{format}('{tmp_path}/*.{format}{suffix}'"
        quick = re.sub(r"\bF\b", f"{call})", query)
        assert outcome(quick) == outcome(re.sub(r"\bF\b", f"{call}, {CAREFUL[format]})", query)), contents[0][-200:]
        return f"read_{format}" in str(outcome(f"EXPLAIN {quick}")).lower().replace(" ", "_")

    return run


def lines(*values):
    return "".join(f'{{"a": {value}}}\n' for value in values)


@pytest.mark.full
@pytest.mark.parametrize(("query", "use"), [("FROM F", Use.SHOWN), ("FROM F ORDER BY a", Use.ORDERED)], ids=["shown", "sorted"])
@pytest.mark.parametrize("values", [NUMBERS, TEXTS, NESTED], ids=["numbers", "texts", "nested"])
def test_every_pair_of_json_values(compare, values, query, use):
    files = [lines(*pair) for pair in combinations_with_replacement(values, 2)]
    regular = [text for text in files if regular_columns([iter([text.encode()])], lambda _: True, Uses(use))]
    assert len(regular) > len(values)
    for text in regular:
        assert compare("json", query, text)


@pytest.mark.full
def test_every_pair_of_csv_cells(compare):
    files = ["a,b\n" + "".join(f"{cell},x\n" for cell in (one, *[other] * 3)) for one, other in product(CSV_CELLS, repeat=2)]
    assert sum(compare("csv", "SELECT max(a) FROM F", text) for text in files) > len(CSV_CELLS)


@pytest.mark.parametrize(
    ("values", "is_regular"),
    [
        (["1", "8999999999999999999", "null"], True),
        (["1", "1.0", "1e5"], True),
        (["9007199254740993", "0.5"], False),
        (["0.12345678901234567"], False),
        (["0.30000000000000004", "7", "1.50", "1.2345678901234568e-05", "0.10000000000000001", "null"], True),
        (["0.30000000000000004", "0.30000000000000005"], False),
        (["0.30000000000000004", "9007199254740993"], False),
        (['{"é,:": [0.30000000000000004, null]}', '{"é,:": null}', '{"\\u00e9,:": [1e5]}', "{}"], True),
        (['{"é,:": [0.30000000000000004]}', '{"\\u00e9,:": [0.30000000000000005]}'], False),
        (['{"é": 0.30000000000000005}'], False),
        (['{"\\"": 0.30000000000000005}'], False),
        (['{"x": 1, "y": 1}', '{"x": 1, "z": 1}', '{"y": 1, "z": 1}'], True),
        (['{"x": 1, "y": 1, "x": 2}'], False),
        (['"10.0.0.1"', '"1.2.3"'], True),
        (['"1.2.2026"', '"1 May 2026"'], False),
        (['"007"', '"2026-01-02"'], True),
        (['"2026-01-02"', '"2026-01-02 03:04:05.5"'], True),
        (['"2026-01-02T03:04:05+01:00"'], True),
        (['"2026-01-02"', '"2026/01/03"'], False),
        (['{"y": [1]}', '{"x": true, "y": [2.5]}'], True),
        (['[{"x": 1, "y": 2}, {"b": 3}]'], True),
        (['{"x": 1}', '{"X": 1}'], False),
        (["1", '"1"'], False),
        (["null"], False),
    ],
)
def test_json_values(compare, values, is_regular):
    assert compare("json", "FROM F", lines(*values)) == is_regular
    assert compare("json", "FROM F", *map(lines, values)) == is_regular


@pytest.mark.parametrize(("values", "is_regular"), [(['"tea"', '"c17"', '"K\\u00f6ln"'], True), (['"tea"', '"\\u0035"'], False)])
def test_sorted_json_texts(compare, values, is_regular):
    assert compare("json", "SELECT max(a) FROM F", lines(*values)) == is_regular


@pytest.mark.parametrize("line", JSON_LINES)
def test_an_odd_json_line_in_a_later_chunk(compare, line):
    usual = f'{{"n": 1, "s": "a", "other": "{LONG}"}}\n' * (CHUNK_BYTES * 3 // 2 // len(LONG))
    compare("json", "SELECT s, sum(n) FROM F GROUP BY s ORDER BY s", f"{usual}{line}\n{usual[: usual.index('\n')]}")


@pytest.mark.parametrize("line", CSV_LINES)
def test_an_odd_csv_line_in_a_later_chunk(compare, line):
    usual = f"1,a,{LONG}\n" * (CHUNK_BYTES * 3 // 2 // len(LONG))
    compare("csv", "SELECT s, sum(n) FROM F GROUP BY s ORDER BY s", f"n,s,other\n{usual}{line}\n{usual[: 100 * (len(LONG) + 5)]}")


@pytest.mark.parametrize("suffix", ["", ".gz"])
def test_a_type_widens_in_a_later_chunk(compare, suffix):
    count = 2 * CHUNK_BYTES // len(LONG)
    records = f'{{"n": 1, "other": "{LONG}"}}\r\n' * count + '{"new": {"n": []}, "n": 0.5}'
    assert compare("json", "SELECT sum(n) FROM F", records, suffix=suffix)
    assert compare("csv", "SELECT sum(n) FROM F", "n,other\n" + f"1,{LONG}\n" * count + "0.5,x", suffix=suffix)


@pytest.mark.parametrize(("last", "is_regular"), [("0.7000000000000001", True), ("0.30000000000000005", False)])
def test_a_long_fraction_in_a_later_chunk(compare, last, is_regular):
    usual = f'{{"n": 0.30000000000000004, "other": "{LONG}"}}\n' * (2 * CHUNK_BYTES // len(LONG))
    assert compare("json", "SELECT min(n), max(n) FROM F", f'{usual}{{"n": {last}}}') == is_regular


@pytest.mark.parametrize("selected", ["read_json", "read_json.*", "COLUMNS('a')", "#1", "*", "b: *"])
def test_a_column_is_typed_if_a_query_reads_it_without_its_name(compare, selected):
    assert compare("json", f"SELECT {selected} FROM F", lines("1"))


@pytest.mark.parametrize("name", ["temp_°C", "price$", "preis_€", "राशि"])
@pytest.mark.parametrize(("suffix", "text"), [("csv", "k,NAME\na,9\nb,10\n"), ("jsonl", '{"NAME": 9}\n{"NAME": 10}\n')])
def test_a_column_is_typed_if_its_unquoted_name_has_a_symbol_or_a_vowel_sign(session, tmp_path, name, suffix, text):
    path = tmp_path / f"a.{suffix}"
    path.write_text(text.replace("NAME", name))
    assert session.table(f"SELECT max({name}) AS n FROM '{path}'").to_pylist() == [{"n": 10}]


@pytest.mark.parametrize("value", ["5 kg", "1 Feb 2026", "Enero 12, 2026", "NaN", "Inf", "１２", "USD 5"])
@pytest.mark.parametrize("repeats", [1, 200], ids=["first-block", "later-chunk"])
def test_a_column_of_words_and_more_values_is_in_doubt(session, tmp_path, value, repeats):
    words = "".join(f"1,{word},{LONG}\n" for word in ("light", "heavy", "bulk", "varies"))
    path = tmp_path / "a.csv"
    path.write_text("n,w,other\n" + words * repeats + f'1,"{value}",x\n' * 5 * repeats)
    with pytest.raises(SqlError, match=f"among values such as '{value}'"):
        session.table(f"SELECT max(w) FROM '{path}'")


@pytest.mark.parametrize("word", ["tea", "Österreich", "NY", "c17", "user_17"])
def test_plain_words_are_proven_to_be_text(word):
    layout = Layout(("n", "w"), ",", is_quoted=True, has_header=True, is_plain=True)
    assert regular_types(iter([f"n,w\n1,{word}\n".encode()]), layout, (), CsvOptions()) == ["BIGINT", "VARCHAR"]


@pytest.mark.parametrize("header", [",name,other", "n,x,x"], ids=["unnamed", "namesakes"])
def test_a_repeated_header_is_found_if_sql_renames_its_columns(compare, header):
    table = f"{header}\n" + f"1,a,{LONG[:100]}\n" * 6_000
    assert not compare("csv", "SELECT count(*) FROM F", table * 2)


def test_a_second_table_is_found_among_the_last_100_long_rows(compare):
    row = f"1,2.5,{LONG}\n"
    assert not compare("csv", "SELECT count(*) FROM F", f"n,x,other\n{row * 1_500}key,price,note\n{row * 90}")


@pytest.mark.parametrize(("suffix", "text"), [("csv", "a\n1\n"), ("jsonl", lines("1"))])
@pytest.mark.parametrize(
    ("name", "encode"),
    [
        ("~a.{}", bytes),
        ("a.{}.GZ", gzip.compress),
        ("a.{}.GZ", bytes),
        ("a.{}.gz", lambda data: b"\x1f\x8b\x08\x10" + bytes(6) + b"a comment\0" + gzip.compress(data)[10:]),
    ],
    ids=["tilde", "capitals", "not-compressed", "gzip-comment"],
)
def test_a_file_that_duckdb_cannot_open_itself(session, tmp_path, suffix, text, name, encode):
    (tmp_path / name.format(suffix)).write_bytes(encode(text.encode()))
    with chdir(tmp_path):
        assert session.table(f"SELECT sum(a) AS a FROM read_{suffix[:4]}('*')").to_pylist() == [{"a": 1}]


def test_a_parquet_file_whose_name_begins_with_a_tilde(session, tmp_path):
    with chdir(tmp_path):
        found = session.table("COPY (SELECT 1 AS a) TO './~a.parquet'; SELECT a, filename FROM '*.parquet'")
    assert found.to_pylist() == [{"a": 1, "filename": "~a.parquet"}]


def test_copy_can_replace_the_file_that_it_reads(session, tmp_path):
    path = tmp_path / "a.jsonl"
    path.write_text(lines("1"))
    session.table(f"COPY (SELECT a + 0.5 AS a FROM '{path}') TO '{path}'")
    assert json.loads(path.read_text()) == {"a": 1.5}


def test_the_output_can_replace_the_file_that_a_query_reads(session, tmp_path):
    path = tmp_path / "a.jsonl"
    path.write_text(lines("1"))
    run_and_print(session, f"SELECT a + 0.5 AS a FROM '{path}'", {}, Output("jsonl", str(path)))
    assert json.loads(path.read_text()) == {"a": 1.5}


@pytest.mark.parametrize("header", ['"n,1",s', "n,s"])
def test_duckdb_reads_a_csv_file_with_a_byte_order_mark(compare, header):
    assert compare("csv", "FROM F", f"\ufeff{header}\r\n1,a\r\n2,b\r\n")


@pytest.mark.parametrize(("value", "is_changed"), [("2", False), ("2.5", True)])
def test_a_record_that_is_appended_after_the_proof_is_not_rounded(session, tmp_path, value, is_changed):
    path = tmp_path / "a.jsonl"
    path.write_text(lines("1"))

    def total():
        with session.run(f"SELECT sum(a) FROM '{path}'") as result:
            with path.open("a") as file:
                file.write(lines(value))
            return list(result.text_rows())

    if is_changed:
        with pytest.raises(SqlError, match="changed while it was read"):
            total()
    else:
        assert total() == [("3",)]


@pytest.mark.parametrize("is_renamed", [True, False])
def test_a_file_that_is_replaced_after_the_proof_is_not_rounded(session, tmp_path, is_renamed):
    path = tmp_path / "a.jsonl"
    path.write_text(lines("100"))
    os.utime(path, (0, 0))
    with pytest.raises(SqlError, match="changed while it was read"), session.run(f"SELECT sum(a) FROM '{path}'") as result:
        written = tmp_path / "next" if is_renamed else path
        written.write_text(lines("2.5"))
        written.rename(path)
        list(result.text_rows())


@pytest.mark.parametrize("head", ["a,b\n1,x\n", 'a,b\n1,"x\ny"\n'], ids=["regular", "irregular"])
def test_a_row_that_is_appended_to_a_csv_file_during_a_query_is_not_rounded(session, tmp_path, head):
    path = tmp_path / "a.csv"

    def total(appended):
        path.write_text(head)
        with session.run(f"SELECT sum(a) FROM '{path}'") as result:
            path.write_text(head + appended)
            return list(result.text_rows())

    assert total("2,z\n") == [("3",)]
    with pytest.raises(SqlError, match="changed while it was read"):
        total("2.5,z\n")


def test_a_copy_may_replace_the_csv_file_that_it_reads(session, tmp_path):
    (path := tmp_path / "a.csv").write_text("a\n1\n")
    session.table(f"COPY (SELECT a + 0.5 AS a FROM '{path}') TO '{path}'")
    assert path.read_text() == "a\n1.5\n"


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_a_query_on_a_local_file_imports_only_what_it_needs(session, tmp_path, suffix):
    path = tmp_path / f"a.{suffix}"
    session.table(f"COPY (SELECT range AS n, 'tea' AS item FROM range(3)) TO '{path}'")
    command = [sys.executable, "-X", "importtime", "-m", "loggos", "sql", "--json", f"SELECT sum(n) AS n FROM '{path}'"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert json.loads(done.stdout) == [{"n": 3}]
    imported = {line.rpartition("|")[2].strip() for line in done.stderr.splitlines()}
    assert "duckdb" in imported
    assert not imported & {"pandas", "fsspec", "confluent_kafka", "asyncio", "pyarrow.compute"}
    assert suffix != "parquet" or not imported & {"numpy", "pyarrow"}


def test_functions_outlast_the_transaction_that_first_needs_them(tmp_path):
    path = tmp_path / "a.jsonl"
    path.write_text(lines("1", '"x"'))
    with SqlSession(standalone_sources("", None), warn=lambda _: None, allow_misfits=True) as session:
        query = f"SELECT sum(a) AS a FROM '{path}'"
        assert session.table(f"BEGIN; {query}; ROLLBACK; {query}").to_pylist() == [{"a": 1}]
