"""A task's direct connections to a real database, while its primary is stopped on purpose."""

from contextlib import contextmanager

import pytest

from tests.databases.postgres.kit import SHOP, apply, needs_postgres
from tests.databases.postgres.test_recovery import explained, logs
from tests.fleet.runner.harness import may_redirect
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres]
pytestmark.append(pytest.mark.skipif(not may_redirect(), reason="cannot redirect connections"))

# It cancels a query, waits for the end of that connection, and reports where the next one goes.
CLIENT = """
import contextlib, os, socket, time, psycopg
stable = ("127.0.0.1", int(os.environ["DB_PORT"]))
while not time.sleep(0.5):
    with contextlib.suppress(psycopg.Error), psycopg.connect(os.environ["DB_URL"], autocommit=True) as connection:
        with socket.socket(fileno=os.dup(connection.fileno())) as end:
            if end.getpeername() == stable:
                continue
        connection.add_notice_handler(lambda notice: notice.message_primary == "begun" and connection.cancel())
        with contextlib.suppress(psycopg.errors.QueryCanceled):
            connection.execute("DO 'BEGIN RAISE NOTICE $$begun$$; PERFORM pg_sleep(3600); END'")
        print("direct", flush=True)
        with contextlib.suppress(psycopg.OperationalError):
            connection.execute("SELECT pg_sleep(3600)")
        with socket.socket() as again:
            print("held" if not again.connect_ex(stable) and again.getpeername() == stable else "refused", flush=True)
"""
FILE = SHOP.replace('"sleep 3600"', f"['python', '-c', '''{CLIENT}''']")


@contextmanager
def refusing_nothing(fleet):
    def ways_once_direct(known):
        return wait_for(lambda: (ways := logs(fleet, "shop.web").split()[known:])[-1:] == ["direct"] and ways, poll_s=1)

    before = ways_once_direct(0)
    yield
    assert {"held", "refused"} & set(ways_once_direct(len(before))) == {"held"}


def test_a_switchover_refuses_no_connection(tmp_path):
    with explained(running_fleet(2)) as fleet:
        apply(fleet, tmp_path, FILE + "replicas = 2")
        wait_for(lambda: "db: ready" in fleet.cli("db", "show", "shop.db").stdout, poll_s=1)
        with refusing_nothing(fleet):
            fleet.cli("db", "switchover", "shop.db")


def test_an_update_that_needs_a_second_restart_refuses_no_connection(tmp_path):
    with explained(running_fleet(1)) as fleet:
        apply(fleet, tmp_path, FILE)
        with refusing_nothing(fleet):
            apply(fleet, tmp_path, FILE + "settings = { max_connections = 50 }")
            show = ("fleet", "exec", "shop.web", "--", "sh", "-c", "psql $DATABASE_URL -Atc 'SHOW max_connections'")
            wait_for(lambda: fleet.cli(*show, check=False).stdout.strip() == "50", poll_s=1)
