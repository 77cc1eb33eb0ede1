"""Roles, lockouts and rotations on real clusters."""

import json
from urllib.parse import urlsplit

import psycopg
import pytest

from tests.databases.postgres.kit import apply, needs_postgres, query, url_of
from tests.databases.postgres.test_recovery import explained, refusal
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres]

WRITER = """
import os, time, psycopg
url = os.environ["DATABASE_URL"]
print("started as", os.environ["DB_USER"])
pooled = None
while True:
    try:
        pooled = pooled or psycopg.connect(url, autocommit=True)
        pooled.execute("CREATE TABLE IF NOT EXISTS t (n serial)")
        with psycopg.connect(url) as fresh:
            fresh.execute("INSERT INTO t DEFAULT VALUES")
    except psycopg.Error as error:
        print("request failed:", error)
        pooled = None
    time.sleep(0.3)
"""
SHOP = f"""
[application]
name = "shop"
[defaults]
code = false
[service.web]
command = ["python", "-c", {json.dumps(WRITER)}]
healthy_after = "0s"
uses = ["db"]
[service.reports]
command = "sleep 3600"
healthy_after = "0s"
uses = ["reports@db"]
[postgres.db]
settings.wal_level = "logical"
roles.reports = "read"
"""
INTERNAL = "SELECT md5(string_agg(rolpassword, '' ORDER BY oid)) FROM pg_authid WHERE rolname IN ('postgres', 'replicator')"


def psql(fleet, text, *options, name="shop.db", check=True):
    return fleet.cli("db", "psql", name, *options, "--", "-Atq", input=text, check=check).stdout.strip()


def works(url):
    try:
        psycopg.connect(url.partition("?")[0], connect_timeout=30).close()
    except psycopg.OperationalError as error:
        return False if "authentication failed" in str(error) else None
    return True


def rotation(fleet):
    return fleet.call("db.rotation", name="shop.db")


def output(fleet):
    """Return what the writer's replicas have printed, including those that have ended."""
    return "".join(fleet.cli("fleet", "logs", "shop.web", "--task", str(task["id"])).stdout for task in fleet.tasks("shop.web"))


def instances(fleet):
    return {task["id"] for task in fleet.tasks("shop.db", "ready")}


def await_ready(fleet):
    wait_for(lambda: "shop.db: ready" in fleet.cli("db", "show", "shop.db").stdout, "the database", 300, poll_s=1)


def test_roles_are_reconciled_and_rotated(tmp_path):
    with explained(running_fleet(1, secure=True)) as fleet:
        apply(fleet, tmp_path, SHOP)
        first, started = (url_of(fleet), url_of(fleet, "shop.reports")), instances(fleet)
        assert urlsplit(first[0]).password not in fleet.cli("fleet", "exec", "shop.reports", "--", "env").stdout
        holder = '[task.hold]\ncommand = "sleep 3600"\nuses = ["feed@db"]\ncron = "0 0 1 1 *"'
        apply(fleet, tmp_path, f'{SHOP}roles.feed = "replication"\n{holder}')
        psql(fleet, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')", "--role", "feed")
        internal = psql(fleet, INTERNAL, "--admin")

        fleet.cli("fleet", "start", "shop.hold", "--detach")
        wait_for(lambda: any(task["pid"] for task in fleet.tasks("shop.hold")), "the batch task")
        fleet.cli("db", "rotate", "shop.db", "--detach")
        wait_for(lambda: (found := rotation(fleet)["waits_for"]) and all("batch task" in each for each in found), poll_s=0.5)
        assert "of shop.hold" in refusal(fleet, "db", "rotate", "shop.db", "--timeout", "1")
        assert "being rotated" in fleet.cli("db", "show", "shop.db").stdout and all(map(works, first))
        with psycopg.connect(first[0].partition("?")[0]) as lingering:
            done = fleet.cli("db", "rotate", "shop.db", "--now")
            with pytest.raises(psycopg.OperationalError):
                lingering.execute("SELECT 1")
        assert not done.stderr and list(map(works, first)) == [False, False] and rotation(fleet)["round"] == 1
        apply(fleet, tmp_path, SHOP)

        second = url_of(fleet)
        printed = fleet.cli("db", "rotate", "shop.db").stdout
        assert "are rotated" in printed and "authentication failed" not in printed
        assert "rotated its credentials" in [each["what"] for each in fleet.call("fleet.show", name="shop.db")["changes"]]
        written = output(fleet)
        assert "started as app_a" in written and "started as app_b" in written and "request failed" not in written
        assert works(second) is False and query(url_of(fleet, "shop.reports"), "SELECT count(*) > 0 FROM t") == [(True,)]
        assert psql(fleet, INTERNAL, "--admin") != internal and instances(fleet) == started
        left = "SELECT slot_name, (SELECT bool_or(rolcanlogin) FROM pg_roles WHERE rolname ~ '^feed') FROM pg_replication_slots"
        assert psql(fleet, left) == "s|f"

        lockouts = "ALTER ROLE app_b PASSWORD 'x'; ALTER ROLE postgres PASSWORD 'x' NOLOGIN; ALTER ROLE replicator NOLOGIN"
        psql(fleet, lockouts, "--admin")
        wait_for(lambda: works(url_of(fleet)), "the repair", poll_s=0.5)
        assert psql(fleet, "SELECT rolcanlogin FROM pg_roles WHERE rolname = 'replicator'", "--admin") == "t"

        fleet.cli("db", "restore", "shop.db", "--as", "copy")
        assert psql(fleet, "SELECT current_user, session_user, count(*) > 0 FROM t", name="shop.copy") == "app|app|t"
        logins = "SELECT string_agg(rolname, ' ' ORDER BY rolname) FROM pg_authid WHERE rolpassword IS NOT NULL"
        assert psql(fleet, logins, "--admin", name="shop.copy") == "app postgres replicator reports"


def test_a_rotation_outlasts_a_switchover_and_the_standbys_follow_it(tmp_path):
    with explained(running_fleet(3, secure=True)) as fleet:
        apply(fleet, tmp_path, f"{SHOP}replicas = 3")
        await_ready(fleet)
        first, started = url_of(fleet), instances(fleet)
        failures = output(fleet).count("request failed")
        assert not fleet.cli("db", "rotate", "shop.db").stderr
        assert output(fleet).count("request failed") == failures
        second = url_of(fleet)
        assert urlsplit(second).password != urlsplit(first).password

        fleet.cli("db", "switchover", "shop.db")  # so each standby signs in again
        await_ready(fleet)
        fleet.cli("db", "rotate", "shop.db", "--detach")
        fleet.cli("db", "switchover", "shop.db")
        wait_for(lambda: rotation(fleet)["step"] == "done", "the rotation", 300, poll_s=0.5)
        await_ready(fleet)
        present = urlsplit(url := url_of(fleet))
        former = present._replace(netloc=f"{urlsplit(second).netloc.partition('@')[0]}@{present.hostname}:{present.port}")
        assert (works(url), works(former.geturl())) == (True, False) and instances(fleet) == started
