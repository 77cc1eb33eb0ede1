"""Spark, pyiceberg, Polars and DuckDB read the same rows, with the settings of docs/guides/iceberg-catalog.md.

$LOGGOS_SPARK_PYTHON names a Python that has pyspark 4.1.
"""

import json
import os
import pickle
import re
import shlex
import socket
import subprocess
import sys
from contextlib import contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace

import pytest

from loggos import connect
from loggos.client.tables.reader_settings import spark_settings
from loggos.security.profile import load_profile
from tests.cli.kit import LOGGOS, environment, loggos
from tests.interop.maven import ICEBERG, class_path
from tests.reserved_ports import reserved_base
from tests.tables.kit import add_reader, summary
from tests.tables.test_sink import new_sink

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.full]
GUIDE = (Path(__file__).parents[2] / "docs/guides/iceberg-catalog.md").read_text("utf-8")
PYICEBERG, POLARS, PYICEBERG_SECURED = re.findall(r"^```python\n(.*?)^```", GUIDE, re.M | re.S)
SPARK, SPARK_SECURED = re.findall(r"^```properties\n(.*?)^```", GUIDE, re.M | re.S)
COLUMNS = 'paid boolean, n int, big bigint, ratio double, "an item" text, price decimal(9,2), day date, at timestamp, tags json'
COMMITS = 12  # the first ten are merged
ADDED_AT = 5  # the first commit with the column `note`
PYTHON_END = """
import pickle, pathlib
found = [orders.scan().to_arrow().to_pylist(), frame.to_dicts(), orders.scan("price > 10").to_arrow()["n"].to_pylist()]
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


@contextmanager
def loggos_up(is_secured):
    words = ["up", "--nodes", "1", "--ephemeral", "--json", "--base-port", str(reserved_base(1)), *["--secure"] * is_secured]
    with subprocess.Popen([*LOGGOS, *words], stdout=subprocess.PIPE, env=environment()) as process:
        try:
            started = json.loads(process.stdout.readline())
            yield SimpleNamespace(hosts=started["nodes"][0]["zookeeper"], ui=started["ui"], profile=started.get("profile"))
        finally:
            process.terminate()


@pytest.fixture(scope="module", params=[False, True], ids=["unsecured", "secured"])
def site(request, tmp_path_factory):
    """A cluster with the table: DuckDB's rows, the values of the guide's placeholders, and a reader's environment."""
    folder = tmp_path_factory.mktemp("reader")
    with (
        loggos_up(request.param) as cluster,
        connect(cluster.hosts, profile=cluster.profile or False) as client,
        socket.socket() as node_down,
    ):
        fill(client)
        table = summary(client, "orders")
        node_down.bind(("127.0.0.1", 0))
        words = {
            "CONSOLE": cluster.ui,
            "CLUSTER": table["location"].split("/")[2],
            "WEBHDFS1": f"127.0.0.1:{node_down.getsockname()[1]}",
            "WEBHDFS2": client.fs.api.get("GETNODES")[0]["webhdfs"],
        }
        variables = {name: value for name, value in environment().items() if not name.endswith("_CA_BUNDLE")}
        if cluster.profile:
            assert cluster.ui.startswith("https://")
            profile = add_reader(cluster, folder, "alice", "tables")
            for kind in ("curl", "hadoop"):
                loggos("client-config", kind, "--directory", str(folder), "--profile", profile)
            words |= {"USER": "alice", "SECRET": load_profile(profile).secret, "DIR": str(folder)}
            variables |= {"LOGGOS_PROFILE": profile, "HADOOP_TOKEN_FILE_LOCATION": str(folder / "loggos.token")}
        rows = comparable(client.sql("SELECT * EXCLUDE raw_tags REPLACE (raw_tags AS tags) FROM tables.orders").to_pylist())
        yield SimpleNamespace(is_secured=request.param, table=table, rows=rows, words=words, variables=variables)


def filled_in(site, text):
    return re.sub("|".join(site.words), lambda word: site.words[word[0]], text)


def run(python, program, folder, variables):
    done = subprocess.run([python, "-c", program], cwd=folder, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return pickle.loads((folder / "found").read_bytes())


def test_duckdb_reads_what_was_sent(site):
    assert site.table["files"] < COMMITS and len(site.rows) == 3 * COMMITS
    for n in range(COMMITS):
        full, empty, malformed = site.rows[3 * n : 3 * n + 3]
        expected = fields_of(n) | {"tags": f"[{n}]"} | ({} if n >= ADDED_AT else {"note": None})
        assert {name: full[name] for name in expected} == expected
        assert {empty[name] for name in [*expected, "_error"]} == {None}
        assert malformed["_error"] and malformed["_raw"] == b"\xff not JSON"


def test_pyiceberg_and_polars_agree_with_duckdb(site, tmp_path):
    program = filled_in(site, PYICEBERG_SECURED if site.is_secured else PYICEBERG) + POLARS + PYTHON_END
    of_pyiceberg, of_polars, filtered = run(sys.executable, program, tmp_path, site.variables)
    assert comparable(of_pyiceberg) == comparable(of_polars) == site.rows
    assert sorted(filtered) == [10, 11]


def test_the_console_shows_the_settings_of_the_guide():
    assert spark_settings("CONSOLE/iceberg", "CLUSTER", ["WEBHDFS1", "WEBHDFS2"]) == SPARK.strip()


def test_spark_agrees_with_duckdb(site, tmp_path):
    if not (python := os.environ.get("LOGGOS_SPARK_PYTHON")):
        pytest.skip("no Spark: set LOGGOS_SPARK_PYTHON")
    assert class_path(ICEBERG), "Maven could not fetch Iceberg"
    (jar,) = Path(class_path(ICEBERG)).parent.glob("iceberg-spark-runtime*.jar")
    (tmp_path / "loggos.conf").write_text(filled_in(site, SPARK + SPARK_SECURED * site.is_secured))
    variables = {
        "PYSPARK_SUBMIT_ARGS": shlex.join(["--jars", str(jar), "--properties-file", "loggos.conf", "pyspark-shell"]),
        "PYSPARK_PYTHON": python,
        "SPARK_LOCAL_IP": "127.0.0.1",
        "JAVA_TOOL_OPTIONS": "-XX:TieredStopAtLevel=1",
    }
    found = run(python, SPARK_JOB, tmp_path, site.variables | variables)
    assert comparable(found["rows"]) == site.rows
    assert [each["tableName"] for each in found["tables"]] == ["orders"]
    assert (found["filtered"], found["first"]) == ([{"n": 11}], [{"rows": 3}])
    assert "does not support endpoint: DELETE" in found["refusal"]
