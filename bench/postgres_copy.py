"""Times `loggos db restore` and a masked `loggos db copy` of the same database. bench/README.md has the method."""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import sys
import time
from pathlib import Path
from typing import Final

from loggos import __version__
from loggos.bench import report, workspace
from loggos.databases.postgres.instance.programs import DatabaseError, installed_versions, run
from loggos.testing import start_cluster

SOURCE: Final = "shop.db"
TARGET: Final = "shop-staging.db"
FLEET_FILE: Final = """
[application]
name = "shop"
[postgres.db]
replicas = 1
memory = "1GiB"
size = "{size}GiB"
[env.staging]
"""
TABLES: Final = """
CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE, name text, address text);
CREATE TABLE events (id bigint PRIMARY KEY, at timestamptz, customer int REFERENCES customers, token text, body text);
CREATE INDEX ON events (customer);
"""
CUSTOMERS: Final = 2_000  # of one transaction, each with EVENTS events
EVENTS: Final = 20
INSERT: Final = f"""
INSERT INTO customers SELECT n, md5(n::text) || '@example.com', md5((-n)::text), repeat(md5((n * 3)::text), 2)
FROM generate_series({{first}}, {{first}} + {CUSTOMERS - 1}) n;
INSERT INTO events
SELECT n, clock_timestamp(), n / {EVENTS}, md5(n::text), repeat(md5((-n)::text) || md5((n * 3)::text) || ' ', 6)
FROM generate_series({{first}} * {EVENTS}, ({{first}} + {CUSTOMERS}) * {EVENTS} - 1) n;
"""
BYTES_PER_INSERT: Final = 21_000_000
MASK: Final = "UPDATE customers SET email = id || '@example.org', name = 'Customer ' || id, address = NULL;\n"
MASKED: Final = "SELECT count(*), bool_and(email LIKE '%@example.org'), (SELECT count(*) FROM events) FROM customers"


class Site:
    """Runs commands on a cluster. Its methods raise DatabaseError."""

    def __init__(self, hosts: str, profile: str, home: Path) -> None:
        self._environment = {**os.environ, "LOGGOS_CLUSTER": hosts, "LOGGOS_PROFILE": profile}
        self._home = home
        self._customers = 0

    def loggos(self, *words: str | Path, text: str = "") -> str:
        """Return the output of a command."""
        return run([sys.executable, "-m", "loggos", *words], text, self._environment)

    def sql(self, name: str, text: str) -> str:
        """Return the rows of statements."""
        return self.loggos("db", "psql", name, "--", "-Atq", "--set=ON_ERROR_STOP=1", text=text)

    def prepare(self, gigabytes: float) -> int:
        """Deploy both databases, fill the source, take its base backup, and return its size in bytes."""
        (self._home / "fleet.toml").write_text(FLEET_FILE.format(size=int(3 * gigabytes) + 1))
        (self._home / "mask.sql").write_text(MASK)
        self.loggos("fleet", "apply", "--timeout", "0", self._home)
        self.loggos("fleet", "apply", "--timeout", "0", "--env", "staging", self._home)
        self._customers = CUSTOMERS * max(round(gigabytes * 1e9 / BYTES_PER_INSERT), 1)
        inserts = "".join(INSERT.format(first=first) for first in range(0, self._customers, CUSTOMERS))
        self.sql(SOURCE, f"{TABLES}{inserts}VACUUM ANALYZE;")
        self.loggos("db", "base-backup", SOURCE, "--timeout", "0")
        return int(self.sql(SOURCE, "SELECT pg_database_size('app')"))

    def restore_s(self, name: str) -> float:
        """Time a restore into a database of this name, and then stop that."""
        began_s = time.monotonic()
        self.loggos("db", "restore", SOURCE, "--as", name, "--timeout", "0")
        took_s = time.monotonic() - began_s
        self.loggos("fleet", "stop", f"shop.{name}", "--yes")
        return took_s

    def copy_s(self) -> tuple[float, float]:
        """Time a masked copy until the command returns, and until the target has archived it. Then check its rows."""
        began_s = time.monotonic()
        self.loggos("db", "copy", SOURCE, TARGET, "--mask", self._home / "mask.sql", "--yes")
        took_s = time.monotonic() - began_s
        while self._has_waiting_wal():
            time.sleep(0.5)
        archived_s = time.monotonic() - began_s
        if (found := self.sql(TARGET, MASKED)) != f"{self._customers}|t|{self._customers * EVENTS}":
            raise DatabaseError(f"the copy is wrong: {found}")
        return took_s, archived_s

    def _has_waiting_wal(self) -> bool:
        query = "SELECT count(*) FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"
        return self.loggos("db", "psql", TARGET, "--admin", "--", "-Atqc", query) != "0"


def main() -> int:
    """Run the command, and return its exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.postgres_copy", description=__doc__)
    parser.add_argument("--gigabytes", type=float, default=1, help="the size of the database; the disk needs 15 times that")
    parser.add_argument("--rounds", type=int, default=3, help="of one restore and one copy")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the cluster is stopped
    result = report.BenchReport(f"PostgreSQL: a masked copy of {given.gigabytes:g} GB")
    rows: list[tuple[str, ...]] = []
    ratios = []
    with workspace.directory(None, result) as home, start_cluster(1, secure=True, fleet=True) as cluster:
        site = Site(cluster.hosts, cluster.profile, home)
        size_bytes = site.prepare(given.gigabytes)
        for number in range(1, given.rounds + 1):
            restore_s = site.restore_s(f"restored{number}")
            copy_s, archived_s = site.copy_s()
            ratios.append(copy_s / restore_s)
            rows.append((str(number), f"{restore_s:.1f} s", f"{copy_s:.1f} s", f"{ratios[-1]:.2f}", f"{archived_s:.1f} s"))
            print(*rows[-1], sep="; ", file=sys.stderr, flush=True)
    result.facts["systems"] = f"Loggos {__version__}, one secured node; PostgreSQL {max(installed_versions())} in 1 GiB"
    result.facts["data"] = f"{size_bytes / 1e9:.2f} GB in two tables with four indexes; the script rewrites every customer"
    result.facts["median ratio"] = f"{statistics.median(ratios):.2f}"
    columns = ("round", "restore", "masked copy", "copy / restore", "until the copy is archived")
    result.tables.append(report.Table("Time from the start of the command", columns, rows))
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except DatabaseError as error:
        sys.exit(str(error))
