"""Spark, pyiceberg, Polars and DuckDB read the same rows, with the settings of docs/guides/iceberg-catalog.md.

The examples run unedited, beside `loggos up` in a network namespace. $LOGGOS_SPARK_PYTHON names a Python that has pyspark 4.1.
"""

import json
import os
import pickle
import re
import shlex
import sys
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

from loggos import connect
from loggos.analytics.decoding.columns import parse_columns
from loggos.analytics.tables.reader_settings import spark_settings
from loggos.analytics.tables.rewrite import rebuild
from loggos.analytics.tables.sink import store_of
from loggos.security.profile import load_profile
from tests.analytics.tables.kit import summary
from tests.analytics.tables.test_sink import new_sink
from tests.docs.terminal import ROOT, terminal
from tests.interop.maven import ICEBERG, class_path

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]
GUIDE = (ROOT / "docs/guides/iceberg-catalog.md").read_text("utf-8")
PYICEBERG, POLARS, PYICEBERG_SECURED = re.findall(r"^```python\n(.*?)^```", GUIDE, re.M | re.S)
SPARK, SPARK_SECURED = re.findall(r"^```properties\n(.*?)^```", GUIDE, re.M | re.S)
SIGN_IN = "\n".join(re.findall(r"^\$ (.*)", GUIDE.partition("## On a secured cluster")[2], re.M))
FIRST_NODE_DOWN = """\
spark.hadoop.dfs.ha.namenodes.local=down,n1
spark.hadoop.dfs.namenode.http-address.local.down=127.0.0.1:1
"""
COLUMNS = 'paid boolean, n int, big bigint, ratio double, "an item" text, price decimal(9,2), day date, at timestamp, tags json'
COMMITS = 12  # the first ten are merged
ADDED_AT = 5  # the first commit with the column `note`
PRICES = ["3", "2.5", "9007199254740993", "0.125"]  # a commit each, and each needs a wider type
PYTHON_END = """
import pickle, pathlib
found = [orders.scan().to_arrow().to_pylist(), frame.to_dicts(), orders.scan("price > 10").to_arrow()["n"].to_pylist()]
prices = lambda name: sorted(orders.catalog.load_table(f"tables.{name}").scan("price > 0").to_arrow()["price"].to_pylist())
found.append([prices("widened"), prices("rebuilt")])
pathlib.Path("found").write_bytes(pickle.dumps(found))
"""
SPARK_JOB = """
import pickle, pathlib
from pyspark.sql import SparkSession

spark = SparkSession.builder.master("local[1]").config("spark.ui.enabled", "false").getOrCreate()
rows = lambda query: [row.asDict() for row in spark.sql(query).collect()]
first = rows("SELECT snapshot_id FROM loggos.tables.orders.snapshots ORDER BY committed_at")[0]["snapshot_id"]
found = {
    "tables": rows("SHOW TABLES IN loggos.tables"),
    "rows": rows("SELECT * FROM loggos.tables.orders"),
    "filtered": rows("SELECT n FROM loggos.tables.orders WHERE price > 10 AND day > '2026-01-11' AND note IS NOT NULL"),
    "first": rows(f"SELECT count(*) AS rows FROM loggos.tables.orders VERSION AS OF {first}"),
}
for name in ("widened", "rebuilt"):
    table = f"loggos.tables.{name}"
    first = rows(f"SELECT snapshot_id FROM {table}.snapshots ORDER BY committed_at")[0]["snapshot_id"]
    queries = (f"SELECT * FROM {table} WHERE price > 0 ORDER BY _offset", f"SELECT * FROM {table} VERSION AS OF {first}")
    found[name] = [[row["price"] for row in rows(query)] for query in queries]
found["time"] = rows("SELECT opens FROM loggos.tables.times")
try:
    spark.sql("DROP TABLE loggos.tables.orders")
except Exception as error:
    found["refusal"] = str(error)
pathlib.Path("found").write_bytes(pickle.dumps(found))
"""


def fields_of(n):
    return {
        "paid": n % 2 == 0,
        "n": n,
        "big": n - (1 << 63),
        "ratio": n / 7,
        "an item": f"thé 🍵 {n}",
        "price": Decimal(f"{n}.05"),
        "day": date(2026, 1, n + 1),
        "at": datetime(2026, 1, 31, n, 0, 0, 123456, UTC),
        "tags": [n],
        "note": f"note {n}",
    }


def comparable(rows):
    """The rows in order. Spark's timestamps have no zone, and are in that of its process."""
    in_utc = lambda value: value.astimezone(UTC) if isinstance(value, datetime) else value
    return sorted(({name: in_utc(value) for name, value in row.items()} for row in rows), key=lambda row: row["_offset"])


def fill(client):
    topic = client.topic("orders", bytes)
    for n in range(COMMITS):
        for value in (json.dumps(fields_of(n), default=str).encode(), b"{}", b"\xff not JSON"):
            topic.send(value, key="key")
        new_sink(client, "orders", COLUMNS + ", note text" * (n >= ADDED_AT)).run()


def fill_rewritten(client):
    for name, columns in (("widened", ""), ("rebuilt", "price int")):
        for price in PRICES:
            if columns and price == PRICES[-1]:
                rebuild(store_of(client, name), parse_columns("price decimal(20,3)"))
            client.topic(name, bytes).send(b'{"price": %s}' % price.encode(), key="key")
            new_sink(client, name, columns).run()
    client.topic("times").send({"n": 1, "opens": "09:30:00"})
    new_sink(client, "times", "n int, opens time").run()


def prepare():
    """Fill the table, and save its summary and DuckDB's rows. This runs in the cluster's namespace."""
    with connect() as client:
        fill(client)
        fill_rewritten(client)
        query = "SELECT * EXCLUDE raw_tags REPLACE (raw_tags AS tags) FROM tables.orders ORDER BY _error"
        rows = client.sql(query).to_pylist()
        Path("found").write_bytes(pickle.dumps((summary(client, "orders"), comparable(rows))))


@pytest.fixture(scope="module", params=[False, True], ids=["unsecured", "secured"])
def site(request, tmp_path_factory):
    """A cluster with the table: DuckDB's rows, a terminal, and the commands with which a reader begins."""
    is_secured = request.param
    with terminal(tmp_path_factory.mktemp("reader"), "--secure" * is_secured) as shell:
        shell.install("loggos[sql]")
        shell.variables = {name: value for name, value in shell.variables.items() if not name.endswith("_CA_BUNDLE")}
        as_admin = f"export LOGGOS_PROFILE={shell.home}/loggos-data/admin.profile" * is_secured
        if is_secured:
            shell(f"{as_admin}; loggos user add alice; loggos grant alice tables --op read")
        program = (
            f"import sys; sys.path.insert(0, {str(ROOT)!r}); from tests.analytics.tables.test_engines import prepare; prepare()"
        )
        table, rows = run(shell, as_admin, program)
        yield SimpleNamespace(is_secured=is_secured, table=table, rows=rows, shell=shell, sign_in=SIGN_IN * is_secured)


def run(shell, commands, program, python=(sys.executable,)):
    """Run shell commands and then a program, and return what that has found."""
    shell(f"rm -f found\n{commands}\nexec {shlex.join([*python, '-c', program])}", timeout_s=500)
    return pickle.loads((shell.directory / "found").read_bytes())


def test_duckdb_reads_what_was_sent(site):
    assert site.table["files"] < COMMITS and len(site.rows) == 3 * COMMITS
    for n in range(COMMITS):
        full, empty, malformed = site.rows[3 * n : 3 * n + 3]
        expected = fields_of(n) | {"tags": f"[{n}]"} | ({} if n >= ADDED_AT else {"note": None})
        assert {name: full[name] for name in expected} == expected
        assert {empty[name] for name in [*expected, "_error"]} == {None}
        assert malformed["_error"] and malformed["_raw"] == b"\xff not JSON"


def test_pyiceberg_and_polars_agree_with_duckdb(site):
    program = (PYICEBERG_SECURED if site.is_secured else PYICEBERG) + POLARS + PYTHON_END
    of_pyiceberg, of_polars, filtered, rewritten = run(site.shell, site.sign_in, program)
    assert comparable(of_pyiceberg) == comparable(of_polars) == site.rows
    assert sorted(filtered) == [10, 11]
    assert rewritten == [sorted(map(Decimal, PRICES))] * 2


def test_the_console_shows_the_settings_of_the_guide():
    assert spark_settings("http://127.0.0.1:8090/iceberg", "local", ["127.0.0.1:9870", "127.0.0.1:2193"]) == SPARK.strip()


@pytest.mark.parametrize("more_settings", ["", FIRST_NODE_DOWN], ids=["as printed", "first node down"])
def test_spark_agrees_with_duckdb(site, more_settings):
    if not (python := os.environ.get("LOGGOS_SPARK_PYTHON")):
        pytest.skip("no Spark: set LOGGOS_SPARK_PYTHON")
    assert class_path(ICEBERG), "Maven could not fetch Iceberg"
    (jar,) = Path(class_path(ICEBERG)).parent.glob("iceberg-spark-runtime*.jar")
    settings = SPARK + more_settings
    if site.is_secured:
        settings += SPARK_SECURED.replace("SECRET", load_profile(site.shell.directory / "alice.profile").secret)
    (site.shell.directory / "loggos.conf").write_text(settings)
    variables = {
        "PYSPARK_SUBMIT_ARGS": shlex.join(["--jars", str(jar), "--properties-file", "loggos.conf", "pyspark-shell"]),
        "PYSPARK_PYTHON": python,
        "SPARK_LOCAL_IP": "127.0.0.1",
        "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1",
    }
    found = run(site.shell, site.sign_in, SPARK_JOB, ["env", *map("=".join, variables.items()), python])
    assert comparable(found["rows"]) == site.rows
    assert [each["tableName"] for each in found["tables"]] == ["orders", "rebuilt", "times", "widened"]
    assert found["widened"] == found["rebuilt"] == [list(map(Decimal, PRICES)), [3]]
    assert (found["filtered"], found["first"]) == ([{"n": 11}], [{"rows": 3}])
    assert "does not support endpoint: DELETE" in found["refusal"]
    assert found["time"] == [{"opens": "09:30:00.000000"}]
