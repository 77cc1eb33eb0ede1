"""`loggos db upgrade` on real clusters, between the two oldest installed versions."""

import json
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import psycopg
import pytest

from tests.databases.postgres.kit import NEW, OLD, apply, needs_two_versions, query, url_of
from tests.databases.postgres.test_recovery import APPLICATION, ROWS, Primary, explained, flush, lose_volumes, refusal
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_two_versions]

VERSION = "SELECT current_setting('server_version_num')::int / 10000"
# Only the later version's ANALYZE of real rows hangs, so the rehearsal passes.
TRAP = f"""
CREATE FUNCTION public.trap(int) RETURNS int IMMUTABLE LANGUAGE plpgsql
AS $$ BEGIN IF ({VERSION}) > {OLD} THEN PERFORM pg_sleep(3600); END IF; RETURN $1; END $$;
CREATE INDEX trap ON public.t (public.trap(n))
"""


def upgrade(fleet, *words, name="db"):
    printed = fleet.cli("db", "upgrade", name, *words).stdout
    print(printed)
    return " ".join(printed.split())


def status(fleet, name="db"):
    return fleet.call("db.upgrade_status", name=name)


def state(fleet, name="db"):
    primary = Primary(fleet, name)
    return int(primary.sql(VERSION)), primary.sql(ROWS)


@contextmanager
def writing(url):
    """Yield a list that gets each number whose commit was acknowledged."""
    acknowledged, done = [], threading.Event()

    def write():
        numbers = iter(range(10**9))
        while not done.wait(0.05):
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True, connect_timeout=10) as connection:
                while not done.wait(0.02):
                    connection.execute("INSERT INTO t VALUES (%s)", (number := next(numbers),))
                    acknowledged.append(number)

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield acknowledged
    finally:
        done.set()
        thread.join(90)


def test_failures_leave_the_old_version_and_each_restore_finds_its_own(tmp_path):
    with explained(running_fleet(1, secure=True)) as fleet:
        apply(fleet, tmp_path, f"[postgres.db]\nversion = {OLD}")
        primary = Primary(fleet, "db")
        primary.insert(1)
        refused = apply(fleet, tmp_path, f"[postgres.db]\nversion = {NEW}", check=False)
        assert f"loggos db upgrade db --to {NEW}" in " ".join(refused.stderr.split())
        assert "keeps no data" in refusal(fleet, "db", "upgrade", "db", "--revert", "--yes")
        missing = refusal(fleet, "db", "upgrade", "db", "--to", "98")
        assert "apt install postgresql-98" in missing and "It was not stopped" in missing

        primary.sql(TRAP)
        upgrade(fleet, "--to", str(NEW), "--detach")
        wait_for(lambda: "pg_upgrade" in status(fleet)["step"] or status(fleet)["failure"], "pg_upgrade", 600, poll_s=0.5)
        (task,) = wait_for(lambda: [each for each in fleet.tasks("db") if each["restarts"] and each["pid"]], "the launcher's pid")
        psutil.Process(task["pid"]).kill()
        assert "was interrupted while running pg_upgrade" in refusal(fleet, "db", "upgrade", "db")
        primary = Primary(fleet, "db")
        primary.sql("DROP INDEX public.trap")
        primary.insert(2)
        before = primary.now()

        assert "Commits paused for" in upgrade(fleet, "--to", str(NEW))
        Primary(fleet, "db").insert(3)
        assert state(fleet) == (NEW, "123")
        assert "--confirm" in fleet.cli("db", "show", "db").stdout
        refused = apply(fleet, tmp_path, f"[postgres.db]\nversion = {OLD}", check=False)
        assert f"write version = {NEW}" in " ".join(refused.stderr.split())
        apply(fleet, tmp_path, f"[postgres.db]\nversion = {NEW}")
        assert "unchanged" in apply(fleet, tmp_path, f"[postgres.db]\nversion = {NEW}").stdout
        fleet.cli("db", "restore", "db", "--as", "before", "--time", before)
        assert state(fleet, "before") == (OLD, "12")
        fleet.stop("before")

        assert "loses every commit" in refusal(fleet, "db", "upgrade", "db", "--revert")
        moment = upgrade(fleet, "--revert", "--yes").split("'")[1]
        primary = Primary(fleet, "db")
        primary.insert(4)
        flush(fleet)
        lose_volumes(fleet, "db")
        Primary(fleet, "db", after=primary.task)
        assert state(fleet) == (OLD, "124")
        fleet.cli("db", "restore", "db", "--as", "after", "--time", moment)
        assert state(fleet, "after") == (NEW, "123")


def test_three_replicas_lose_no_commit_and_keep_their_address(tmp_path):
    with explained(running_fleet(3)) as fleet:
        apply(fleet, tmp_path, APPLICATION.format("db") + f"replicas = 3\nversion = {OLD}")
        url = url_of(fleet)
        query(url, "CREATE TABLE t (n int)")
        with writing(url) as acknowledged:
            wait_for(lambda: acknowledged, "a commit")
            upgrade(fleet, "--to", str(NEW), name="shop.db")
            count = len(acknowledged)
            wait_for(lambda: len(acknowledged) > count, "a commit after the upgrade")
        assert query(url, VERSION) == [(NEW,)]
        assert {row[0] for row in query(url, "SELECT n FROM t")} >= set(acknowledged)

        fleet.ready("shop.db", 3)
        earlier = Path(Primary(fleet, "shop.db").variables["LOGGOS_VOLUME_DATA"], "pgdata.earlier")
        fleet.cli("db", "switchover", "shop.db")  # so a standby has the way back
        upgrade(fleet, "--revert", "--yes", name="shop.db")
        assert query(url, VERSION) == [(OLD,)]
        assert acknowledged[0] <= query(url, "SELECT max(n) FROM t")[0][0] < acknowledged[-1]

        fleet.ready("shop.db", 3)
        assert json.loads(upgrade(fleet, "--to", str(NEW), "--json", name="shop.db"))["way_back"]["version"] == OLD
        assert earlier.exists()
        upgrade(fleet, "--confirm", name="shop.db")
        wait_for(lambda: not earlier.exists(), "the deletion of the earlier data")
        assert "keeps no data" in refusal(fleet, "db", "upgrade", "shop.db", "--revert", "--yes")
        fleet.ready("shop.db", 3)
        fleet.call("db.flush", timeout_s=120, name="shop.db")
